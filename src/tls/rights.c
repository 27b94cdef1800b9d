/* Reads the rights in a certificate (docs/security.md).
 *
 * The rights are stored in a Netscape comment extension that is marked
 * critical. Software that does not enforce them, such as unguarded nodes and
 * all clients, therefore rejects the certificate. */
#include <string.h>
#include <time.h>

#include <openssl/x509v3.h>

#include "tls/common.h"

static const char PREFIX[] = "dqlite: ";

/* OpenSSL 4 returns a const pointer, which the functions of older versions do
 * not accept. */
static X509_EXTENSION *extension_at(const X509 *cert, int i)
{
  return (X509_EXTENSION *)X509_get_ext(cert, i);
}

/* Returns the rights if this extension holds them, otherwise NULL. The value
 * is a DER IA5String, which OpenSSL terminates with a NUL. */
static const char *rights_in(X509_EXTENSION *extension)
{
  if (OBJ_obj2nid(X509_EXTENSION_get_object(extension)) !=
      NID_netscape_comment)
    return NULL;
  const ASN1_OCTET_STRING *value = X509_EXTENSION_get_data(extension);
  const unsigned char *text = ASN1_STRING_get0_data(value);
  long length;
  int tag, class;
  if (ASN1_get_object(&text, &length, &tag, &class,
                      ASN1_STRING_length(value)) != 0 ||
      strncmp((const char *)text, PREFIX, strlen(PREFIX)) != 0)
    return NULL;
  return (const char *)text + strlen(PREFIX);
}

const char *dqt_rights(const X509 *cert)
{
  const char *words = NULL;
  for (int i = 0; !words && i < X509_get_ext_count(cert); i++)
    words = rights_in(extension_at(cert, i));
  return words;
}

void dqt_identify(const SSL *ssl, const X509 *cert, struct dqt_identity *peer)
{
  struct dqt_expiry left;
  dqt_short_name(cert, peer->name);
  peer->rights = dqt_rights(cert);
  if (dqt_first_expiry(SSL_get0_verified_chain(ssl), &left))
    peer->expires = time(NULL) + (int64_t)left.days * 86400 + left.seconds;
}

bool dqt_has_unknown_critical_extension(const X509 *cert)
{
  for (int i = 0; i < X509_get_ext_count(cert); i++) {
    X509_EXTENSION *extension = extension_at(cert, i);
    if (X509_EXTENSION_get_critical(extension) &&
        !X509_supported_extension(extension) && !rights_in(extension))
      return true;
  }
  return false;
}
