/* Reads the rights in a certificate (docs/security.md).
 *
 * The rights are stored in a Netscape comment extension that is marked
 * critical. Software that does not enforce them, such as unguarded nodes and
 * all clients, therefore rejects the certificate. */
#define _POSIX_C_SOURCE 200809L /* strndup */

#include <string.h>
#include <time.h>

#include <openssl/err.h>
#include <openssl/x509v3.h>

#include "tls/common.h"

static const char PREFIX[] = "dqlite: ";
static const struct dqt_text NO_TEXT = {NULL, 0};

/* OpenSSL 4 returns a const pointer, which the functions of older versions do
 * not accept. */
static X509_EXTENSION *extension_at(const X509 *cert, int i)
{
  return (X509_EXTENSION *)X509_get_ext(cert, i);
}

/* Returns the contents of a DER string, or nothing if it is malformed. That
 * leaves no error in OpenSSL's queue, where it would fail the handshake. */
static struct dqt_text contents_of(const ASN1_OCTET_STRING *der)
{
  const unsigned char *bytes = ASN1_STRING_get0_data(der);
  long length;
  int tag, class;
  ERR_set_mark();
  int flags =
      ASN1_get_object(&bytes, &length, &tag, &class, ASN1_STRING_length(der));
  ERR_pop_to_mark();
  if (flags != 0) return NO_TEXT;
  return (struct dqt_text){(const char *)bytes, (size_t)length};
}

/* Returns the rights if this extension holds them, as an IA5String. */
static struct dqt_text rights_in(X509_EXTENSION *extension)
{
  if (OBJ_obj2nid(X509_EXTENSION_get_object(extension)) !=
      NID_netscape_comment)
    return NO_TEXT;
  struct dqt_text text = contents_of(X509_EXTENSION_get_data(extension));
  size_t skip = strlen(PREFIX);
  if (text.length < skip || memcmp(text.bytes, PREFIX, skip) != 0)
    return NO_TEXT;
  return (struct dqt_text){text.bytes + skip, text.length - skip};
}

struct dqt_text dqt_rights(const X509 *cert)
{
  struct dqt_text words = NO_TEXT;
  for (int i = 0; !words.bytes && i < X509_get_ext_count(cert); i++)
    words = rights_in(extension_at(cert, i));
  return words;
}

bool dqt_identify(const SSL *ssl, const X509 *cert, struct dqt_identity *peer)
{
  struct dqt_expiry left;
  struct dqt_text rights = dqt_rights(cert);
  dqt_short_name(cert, peer->name);
  if (rights.bytes) peer->rights = strndup(rights.bytes, rights.length);
  if (dqt_first_expiry(SSL_get0_verified_chain(ssl), &left))
    peer->expires = time(NULL) + (int64_t)left.days * 86400 + left.seconds;
  return peer->rights || !rights.bytes;
}

bool dqt_has_unknown_critical_extension(const X509 *cert)
{
  for (int i = 0; i < X509_get_ext_count(cert); i++) {
    X509_EXTENSION *extension = extension_at(cert, i);
    if (X509_EXTENSION_get_critical(extension) &&
        !X509_supported_extension(extension) && !rights_in(extension).bytes)
      return true;
  }
  return false;
}
