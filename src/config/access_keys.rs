//! Keys for access to the API, and which combinations of them are invalid.

use super::key::{Const, Default, EMPTY, Key, always, flag, integer, list, word};
use super::{Config, rule};

pub(super) const TOKENS: Key = word(
    "cluster.tokens",
    rule::tokens,
    Default::By(|environment| Const::Text(if environment.is_local() { "optional" } else { "required" })),
    "required or optional: whether calls to the API of a new cluster need a token, from its first moment on. Later, \
     `ciro-coordinator access require` and `access optional` decide.",
);

pub(super) const CLOSED: Key = flag(
    "cluster.closed",
    Default::By(|environment| Const::Bool(!environment.is_local())),
    "Whether a new cluster takes only invited or admitted workers, from its first moment on. Later, \
     `ciro-coordinator worker admission` decides.",
);

pub(super) const WORKER_SECRET_FILE: Key = word(
    "cluster.worker_secret_file",
    rule::path,
    EMPTY,
    "File with a secret that admits every worker which has it in network.secret_file, as those of the Helm chart and \
     of the package on a node's own machine. It must differ from cluster.secret. A file that does not exist admits none.",
);

pub(super) const ADMIN_SOCKET: Key = word(
    "node.admin_socket",
    rule::any,
    EMPTY,
    "Socket for `ciro-coordinator --local`. Whoever can open it is an administrator: the user of the node, and root. \
     Empty: admin.sock in data_dir. none: no socket.",
);

pub(super) const RATE_WITHOUT_TOKEN: Key = integer(
    "api.rate_without_token",
    0,
    1_000_000,
    50,
    "Requests per second from one address without a valid token, while tokens are required. 0: no limit.",
);

pub(super) const CUT_OFF_SECS: Key = integer(
    "api.cut_off_secs",
    0,
    86_400,
    0,
    "After this long without contact to a leader, a node answers only probes, metrics and its socket, because tokens \
     may have been required or revoked meanwhile. 0: no limit.",
);

pub(super) const TLS_CERTIFICATE_FILE: Key = word(
    "api.tls_certificate_file",
    rule::path,
    EMPTY,
    "PEM file with the certificate for https://, followed by those of its CAs. Read again when it changes. \
     Empty: the node makes a certificate, tls.crt in data_dir, which proves its peer id.",
);

pub(super) const TLS_KEY_FILE: Key =
    word("api.tls_key_file", rule::path, EMPTY, "PEM file with the key of that certificate.");

pub(super) const TLS_CLIENT_CA_FILE: Key = word(
    "api.tls_client_ca_file",
    rule::path,
    EMPTY,
    "PEM file with the CAs that sign certificates of clients. Then calls need such a certificate as well as their \
     token, except probes, calls from this machine over http://, and those of trusted proxies. Read again when it \
     changes. Empty: clients need none.",
);

pub(super) const PLAIN_HTTP: Key = word(
    "api.plain_http",
    rule::plain_http,
    Default::By(|environment| Const::Text(if environment.is_local() { "all" } else { "no_tokens" })),
    "Requests that are served over http://, on the same port. all: every request. no_tokens: none with a token from \
     another machine, because others can read it in transit. local: only those from this machine, and probes.",
);

pub(super) const TRUSTED_PROXIES: Key = list(
    "api.trusted_proxies",
    rule::ip_network,
    &[],
    "IP addresses of proxies, or ranges such as 10.42.0.0/16. Their connections count as https://, and their \
     X-Forwarded-For tells the client's address.",
);

pub(super) const TRUST_LOCAL: Key = flag(
    "api.trust_local",
    always(Const::Bool(true)),
    "Whether connections from this machine's own addresses are exempt from api.plain_http and client certificates. Set \
     it to false behind a port forwarder, such as that of rootless Podman, or a sidecar.",
);

pub(super) const PUBLIC_URL: Key = word(
    "api.public_url",
    rule::http_url,
    EMPTY,
    "The URL at which browsers reach this node. Its web UI may change things there, and switches to the URL of another \
     member when this node is gone. Empty: api.bind, if that is one address.",
);

pub(super) const MODEL_ORIGINS: Key = list(
    "api.model_origins",
    rule::origin,
    &[],
    "The pages that may use /v1 from a browser, such as https://chat.example.org. With \"*\", any page that has a token.",
);

pub(super) const MODEL_DRAIN_SECS: Key = integer(
    "api.model_drain_secs",
    0,
    3_600,
    20,
    "How long a stopping node lets the answers below /v1 go on. Its service manager must wait 10 seconds longer.",
);

/// Combinations that can not work.
pub(super) fn problems(config: &Config, refuse: &mut impl FnMut(&str, String)) {
    let (certificate, key) = ("api.tls_certificate_file", "api.tls_key_file");
    let is_empty = [&config.api.tls_certificate_file, &config.api.tls_key_file].map(|path| path.as_os_str().is_empty());
    match is_empty {
        [false, true] => refuse(certificate, format!("needs {key} too")),
        [true, false] => refuse(key, format!("needs {certificate} too")),
        _ => {}
    }
}

#[cfg(test)]
mod tests {
    use ciro_api::PlainHttp;

    use crate::{Config, Environment, Sources};

    #[test]
    fn a_certificate_needs_its_key() {
        let load = |keys: &[&str]| {
            let flags = keys.iter().map(|key| ((*key).to_owned(), "x.pem".to_owned())).collect();
            Config::load(&Sources { flags, ..Sources::default() }).map_err(|error| error.to_string())
        };
        let (certificate, key) = ("api.tls_certificate_file", "api.tls_key_file");
        assert!(load(&[certificate, key]).is_ok());
        assert!(load(&[certificate]).unwrap_err().contains("needs api.tls_key_file too"));
        assert!(load(&[key]).unwrap_err().contains("needs api.tls_certificate_file too"));
    }

    #[test]
    fn a_new_cluster_is_open_only_in_development_and_tests() {
        for environment in Environment::ALL {
            assert_eq!(Config::defaults(environment).cluster.closed, !environment.is_local(), "{environment}");
        }
    }

    #[test]
    fn tokens_over_plain_http_are_only_for_development() {
        for environment in Environment::ALL {
            let expected = if environment.is_local() { PlainHttp::All } else { PlainHttp::NoTokens };
            assert_eq!(Config::defaults(environment).api.plain_http, expected, "{environment}");
        }
    }
}
