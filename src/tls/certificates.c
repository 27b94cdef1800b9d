/* Loads certificates and keys, describes them, and configures how a client
 * verifies a server. */
#include <arpa/inet.h>
#include <stdio.h>
#include <string.h>
#include <sys/socket.h>

#include <openssl/err.h>
#include <openssl/pem.h>
#include <openssl/ssl.h>
#include <openssl/x509v3.h>

#include "tls/common.h"

/* Rejects encrypted keys. Without this callback OpenSSL would prompt for the
 * passphrase on the terminal. */
static int no_passphrase(char *room, int size, int writes, void *given)
{
  (void)room, (void)size, (void)writes, (void)given;
  return -1;
}

/* The BIO does not copy the text, which must outlive it. */
static BIO *open_text(const struct dqt_text *text)
{
  return BIO_new_mem_buf(text->bytes, (int)text->length);
}

/* Passes each certificate in a PEM text to `use`. Returns false on error, or
 * if there is none. */
static bool read_certificates(SSL_CTX *ctx, const struct dqt_text *text,
                              bool (*use)(SSL_CTX *, X509 *, int))
{
  int count = 0;
  bool ok = true;
  X509 *each;
  BIO *bio = open_text(text);
  if (!bio) return false;
  while (ok && (each = PEM_read_bio_X509(bio, NULL, no_passphrase, NULL))) {
    ok = use(ctx, each, count++);
    X509_free(each);
  }
  BIO_free(bio);
  /* OpenSSL reports the end of the text as an error. */
  bool at_end = ERR_GET_REASON(ERR_peek_last_error()) == PEM_R_NO_START_LINE;
  if (!ok || !at_end || count == 0) return false;
  ERR_clear_error();
  return true;
}

static bool add_trusted(SSL_CTX *ctx, X509 *cert, int index)
{
  (void)index;
  return X509_STORE_add_cert(SSL_CTX_get_cert_store(ctx), cert);
}

/* The first certificate is our own; the others are the chain to its CA. */
static bool add_to_own_chain(SSL_CTX *ctx, X509 *cert, int index)
{
  return index == 0 ? SSL_CTX_use_certificate(ctx, cert)
                    : SSL_CTX_add1_chain_cert(ctx, cert);
}

/* Returns NULL on success, "key" for an unreadable key, or "pair" if the key
 * does not match the certificate. */
static const char *use_key(SSL_CTX *ctx, const struct dqt_text *text)
{
  BIO *bio = open_text(text);
  EVP_PKEY *key =
      bio ? PEM_read_bio_PrivateKey(bio, NULL, no_passphrase, NULL) : NULL;
  BIO_free(bio);
  if (!key) return "key";
  bool matches =
      SSL_CTX_use_PrivateKey(ctx, key) && SSL_CTX_check_private_key(ctx);
  EVP_PKEY_free(key);
  return matches ? NULL : "pair";
}

/* Even a node is a client, of the other nodes. A certificate without an
 * extended key usage has all of these bits. */
static bool is_for_clients(X509 *cert)
{
  return X509_get_extended_key_usage(cert) & (XKU_SSL_CLIENT | XKU_ANYEKU);
}

SSL_CTX *dqt_new_context(const SSL_METHOD *method)
{
  SSL_CTX *ctx = SSL_CTX_new(method);
  if (!ctx) return NULL;
  /* The system's openssl.cnf may demand more. */
  if (SSL_CTX_get_min_proto_version(ctx) < TLS1_2_VERSION)
    SSL_CTX_set_min_proto_version(ctx, TLS1_2_VERSION);
  SSL_CTX_set_options(ctx, SSL_OP_NO_RENEGOTIATION);
  SSL_CTX_set_mode(ctx, SSL_MODE_RELEASE_BUFFERS);
  /* Trust every certificate in `ca`, even one that is not a root CA, such as
   * the server's own certificate. Go's TLS library does the same. */
  X509_VERIFY_PARAM_set_flags(SSL_CTX_get0_param(ctx),
                              X509_V_FLAG_PARTIAL_CHAIN);
  return ctx;
}

const char *dqt_load(SSL_CTX *ctx, const struct dqt_text texts[DQT_TEXTS])
{
  if (texts[DQT_CA].bytes
          ? !read_certificates(ctx, &texts[DQT_CA], add_trusted)
          : !SSL_CTX_set_default_verify_paths(ctx))
    return "ca";
  if (!texts[DQT_CERT].bytes) return NULL;
  if (!read_certificates(ctx, &texts[DQT_CERT], add_to_own_chain))
    return "cert";
  if (!is_for_clients(SSL_CTX_get0_certificate(ctx))) return "usage";
  return texts[DQT_KEY].bytes ? use_key(ctx, &texts[DQT_KEY]) : "key";
}

bool dqt_first_expiry(const STACK_OF(X509) * chain, struct dqt_expiry *expiry)
{
  const X509 *first = NULL;
  int i;
  for (i = 0; i < sk_X509_num(chain); i++) {
    const X509 *each = sk_X509_value(chain, i);
    if (!first || ASN1_TIME_compare(X509_get0_notAfter(each),
                                    X509_get0_notAfter(first)) < 0)
      first = each;
  }
  if (!first) return false;
  dqt_subject(first, expiry->subject);
  return ASN1_TIME_diff(&expiry->days, &expiry->seconds, NULL,
                        X509_get0_notAfter(first));
}

static bool is_date_error(int error)
{
  return error == X509_V_ERR_CERT_HAS_EXPIRED ||
         error == X509_V_ERR_CERT_NOT_YET_VALID;
}

static int reject_only_dates(int is_valid, X509_STORE_CTX *check)
{
  return is_valid || !is_date_error(X509_STORE_CTX_get_error(check));
}

/* Builds the chain from our certificate to its CA, and checks its dates.
 * Returns the outcome, which the caller frees, or NULL. */
static X509_STORE_CTX *verify_own(SSL_CTX *ctx)
{
  X509 *own = SSL_CTX_get0_certificate(ctx);
  X509_STORE_CTX *check = own ? X509_STORE_CTX_new() : NULL;
  STACK_OF(X509) *others = NULL;
  SSL_CTX_get0_chain_certs(ctx, &others);
  if (!check ||
      !X509_STORE_CTX_init(check, SSL_CTX_get_cert_store(ctx), own, others)) {
    X509_STORE_CTX_free(check);
    return NULL;
  }
  X509_STORE_CTX_set_verify_cb(check, reject_only_dates);
  (void)X509_verify_cert(check);
  return check;
}

bool dqt_own_expiry(SSL_CTX *ctx, struct dqt_expiry *expiry)
{
  X509_STORE_CTX *check = verify_own(ctx);
  bool found =
      check && dqt_first_expiry(X509_STORE_CTX_get0_chain(check), expiry);
  X509_STORE_CTX_free(check);
  return found;
}

int dqt_check_own_dates(SSL_CTX *ctx, char subject[DQT_NAME_BYTES])
{
  X509_STORE_CTX *check = verify_own(ctx);
  int error = check ? X509_STORE_CTX_get_error(check) : 0;
  if (!is_date_error(error)) error = 0;
  if (error) dqt_subject(X509_STORE_CTX_get_current_cert(check), subject);
  X509_STORE_CTX_free(check);
  return error;
}

/* Returns a subject alternative name as text if it is a DNS name or an IP
 * address, otherwise NULL. `room` is the buffer for it. */
static const char *host_in(const GENERAL_NAME *name, char room[DQT_NAME_BYTES])
{
  int type;
  const ASN1_STRING *value = GENERAL_NAME_get0_value(name, &type);
  if (type != GEN_DNS && type != GEN_IPADD) return NULL;
  const char *bytes = (const char *)ASN1_STRING_get0_data(value);
  int length = ASN1_STRING_length(value);
  if (type == GEN_DNS) { /* OpenSSL promises no NUL after it */
    snprintf(room, DQT_NAME_BYTES, "%.*s", length, bytes);
    return room;
  }
  if (length != 4 && length != 16) return NULL;
  return inet_ntop(length == 4 ? AF_INET : AF_INET6, bytes, room,
                   INET6_ADDRSTRLEN);
}

void dqt_subject(const X509 *cert, char room[DQT_NAME_BYTES])
{
  const X509_NAME *subject = X509_get_subject_name(cert);
  if (X509_NAME_entry_count(subject))
    X509_NAME_oneline(subject, room, DQT_NAME_BYTES);
  else
    dqt_list_names(cert, room);
}

void dqt_short_name(const X509 *cert, char room[DQT_NAME_BYTES])
{
  char subject[DQT_NAME_BYTES] = "";
  dqt_subject(cert, subject);
  bool is_simple =
      strncmp(subject, "/CN=", 4) == 0 && !strchr(subject + 1, '/');
  strcpy(room, is_simple ? subject + 4 : subject);
  for (char *c = room; *c; c++)
    if (*c < ' ' || *c > '~') *c = '?';
}

void dqt_list_names(const X509 *cert, char room[DQT_NAME_BYTES])
{
  GENERAL_NAMES *names =
      X509_get_ext_d2i(cert, NID_subject_alt_name, NULL, NULL);
  size_t used = 0;
  int i;
  for (i = 0; i < sk_GENERAL_NAME_num(names) && used < DQT_NAME_BYTES; i++) {
    char text[DQT_NAME_BYTES];
    const char *host = host_in(sk_GENERAL_NAME_value(names, i), text);
    if (host)
      used += (size_t)snprintf(room + used, DQT_NAME_BYTES - used, "%s%s",
                               used ? ", " : "", host);
  }
  GENERAL_NAMES_free(names);
  if (!used)
    X509_NAME_oneline(X509_get_subject_name(cert), room, DQT_NAME_BYTES);
}

/* If `host` is an IP address, requires the server's certificate to list it,
 * and returns true. The address is parsed here because OpenSSL 1.1.1 would
 * mistake the name "10.0.0.1.example" for an IP address. */
static bool expect_ip(SSL *ssl, const char *host)
{
  unsigned char bytes[16];
  size_t length = inet_pton(AF_INET, host, bytes) == 1    ? 4
                  : inet_pton(AF_INET6, host, bytes) == 1 ? 16
                                                          : 0;
  return length &&
         X509_VERIFY_PARAM_set1_ip(SSL_get0_param(ssl), bytes, length);
}

bool dqt_dial(SSL *ssl, const char *host, bool verifies,
              SSL_verify_cb callback)
{
  SSL_set_connect_state(ssl);
  if (verifies) SSL_set_verify(ssl, SSL_VERIFY_PEER, callback);
  if (!host) return !verifies;
  if (expect_ip(ssl, host)) return true;
  SSL_set_hostflags(ssl, X509_CHECK_FLAG_NO_PARTIAL_WILDCARDS);
  return SSL_set_tlsext_host_name(ssl, host) &&
         X509_VERIFY_PARAM_set1_host(SSL_get0_param(ssl), host, 0);
}
