//! Tests which configurations are accepted, the messages for refused ones, and that secrets are never shown.

use std::path::{Path, PathBuf};

use super::schema::{SECTIONS, keys};
use super::{Config, Environment, Error, Layered, Origin, Sources, generate};

const PEER: &str = "12D3KooWDpJ7As7BWAwRMfu1VU2WCqNjvq387JEYKDBj4kx6nXTN";
const OTHER: &str = "12D3KooWSahP5pFRCEfaziPEba7urXGeif6T1y8jmodzdFUvzBHj";

/// A configuration file that is deleted after the test.
struct File(tempfile::TempDir);

impl File {
    fn new(text: &str) -> Self {
        let dir = tempfile::tempdir().unwrap();
        std::fs::write(dir.path().join("c.toml"), text).unwrap();
        Self(dir)
    }

    fn path(&self) -> PathBuf {
        self.0.path().join("c.toml")
    }
}

fn set(pairs: &[(&str, &str)]) -> Vec<(String, String)> {
    pairs.iter().map(|(key, value)| ((*key).to_owned(), (*value).to_owned())).collect()
}

fn load_flags(pairs: &[(&str, &str)]) -> Result<(Config, Layered), Error> {
    Config::load(&Sources { flags: set(pairs), ..Sources::default() })
}

fn load_file(text: &str) -> Result<(Config, Layered), Error> {
    let file = File::new(text);
    Config::load(&Sources { file: Some(file.path()), ..Sources::default() })
}

/// The problems of a file, without its path.
fn refused(text: &str) -> String {
    let problems = load_file(text).unwrap_err().to_string();
    problems
        .lines()
        .map(|line| line.split_once("c.toml:").map_or(line, |(_, rest)| rest))
        .collect::<Vec<_>>()
        .join("\n")
}

#[test]
fn every_environment_has_valid_defaults() {
    for environment in Environment::ALL {
        let config = Config::defaults(environment);
        assert_eq!(config.environment, environment);
        assert!(config.warnings().is_empty(), "{environment}: {:?}", config.warnings());
        assert!(!config.kafka.enabled && !config.blockchain.enabled);
    }
    let development = Config::defaults(Environment::Development);
    assert_eq!((development.api.bind.to_string().as_str(), development.network.p2p_port), ("127.0.0.1:8080", 4001));
    assert_eq!((development.logging.level.as_str(), development.metrics.enabled), ("debug", false));
    assert_eq!(development.network.listen(), ["/ip4/127.0.0.1/udp/4001/quic-v1", "/ip4/127.0.0.1/tcp/4001"]);
    assert_eq!(development.node.key_file, Path::new("data/development/node.key"));
    let production = Config::defaults(Environment::Production);
    assert_eq!((production.logging.level.as_str(), production.metrics.enabled), ("warn", true));
    assert_eq!(production.network.listen_address.to_string(), "0.0.0.0");
    assert_eq!(Config::defaults(Environment::Staging).logging.level, "info");
}

#[test]
fn later_layers_win_and_are_recorded_as_origin() {
    let file = File::new("[scheduler]\nwindow_ms = 300\ntick_ms = 60\nlease_secs = 70\n");
    let mut sources = Sources { file: Some(file.path()), ..Sources::default() };
    sources.variables =
        set(&[("CIRO__SCHEDULER__WINDOW_MS", "400"), ("CIRO__SCHEDULER__TICK_MS", "70"), ("HOME", "/")]);
    sources.flags = set(&[("scheduler.window_ms", "500")]);
    let (config, layered) = Config::load(&sources).unwrap();
    let scheduler = &config.scheduler;
    assert_eq!((scheduler.window_ms, scheduler.tick_ms, scheduler.lease_secs), (500, 70, 70));
    assert_eq!(scheduler.offline_after_ms, 4000);
    assert_eq!(layered.origin("scheduler.window_ms"), Origin::Flag("--set scheduler.window_ms".into()));
    assert_eq!(layered.origin("scheduler.tick_ms"), Origin::Variable("CIRO__SCHEDULER__TICK_MS".into()));
    assert_eq!(layered.origin("scheduler.lease_secs"), Origin::File { path: file.path(), line: 4 });
    assert_eq!(layered.origin("scheduler.offline_after_ms"), Origin::Default);
}

#[test]
fn the_environment_of_the_last_layer_determines_the_defaults() {
    let file = File::new("environment = \"staging\"\n");
    let mut sources = Sources { file: Some(file.path()), ..Sources::default() };
    assert_eq!(Config::load(&sources).unwrap().0.logging.level, "info");
    sources.variables = set(&[("CIRO__ENVIRONMENT", "production")]);
    assert_eq!(Config::load(&sources).unwrap().0.logging.level, "warn");
    sources.environment = Some(Environment::Development);
    assert_eq!(Config::load(&sources).unwrap().0.logging.level, "debug");
}

#[test]
fn lists_are_comma_separated_or_toml_arrays() {
    for text in ["a:1, b:2", "[\"a:1\", \"b:2\"]"] {
        let (config, _) = load_flags(&[("kafka.bootstrap_servers", text)]).unwrap();
        assert_eq!(config.kafka.bootstrap_servers, ["a:1", "b:2"]);
    }
    assert!(load_flags(&[("kafka.bootstrap_servers", "")]).unwrap().0.kafka.bootstrap_servers.is_empty());
}

#[test]
fn unknown_keys_are_refused_with_line_and_suggestion() {
    let problems = refused("databse_url = \"\"\nnetwork = 5\n\n[scheduler]\nwindow = 1\n[nonsense]\nabc_def = 1\n");
    assert!(problems.contains("1: unknown key databse_url; did you mean database_url?"), "{problems}");
    assert!(problems.contains("2: network is a section: write [network] and its keys below"), "{problems}");
    assert!(problems.contains("5: unknown key scheduler.window; did you mean scheduler.window_ms?"), "{problems}");
    assert!(problems.contains("unknown key nonsense; `ciro-coordinator generate-config`"), "{problems}");
    assert_eq!(refused("p2p_port = 4001\n"), "1: unknown key p2p_port; did you mean network.p2p_port?");
    assert_eq!(refused("[Network]\nx = 1\n"), "1: unknown section Network; did you mean [network]?");
    assert_eq!(refused("[network]\nP2P-Port = 1\n"), "2: unknown key network.P2P-Port; did you mean network.p2p_port?");
}

#[test]
fn unknown_variables_and_flags_are_refused_too() {
    let variables = set(&[("CIRO__NETWORK__P2P_PROT", "1")]);
    let error = Config::load(&Sources { variables, ..Sources::default() }).unwrap_err();
    assert_eq!(
        error.to_string(),
        "variable CIRO__NETWORK__P2P_PROT: unknown key network.p2p_prot; did you mean network.p2p_port?"
    );
    for (key, meant) in [("api.bnd", "api.bind"), ("api.port", "api.bind"), ("network.port", "network.p2p_port")] {
        let error = load_flags(&[(key, "1")]).unwrap_err();
        assert_eq!(error.to_string(), format!("flag --set {key}: unknown key {key}; did you mean {meant}?"));
    }
}

#[test]
fn invalid_values_are_refused_with_what_is_expected() {
    let cases = [
        ("[network]\np2p_port = 70000", "2: network.p2p_port = 70000: expected a whole number from 0 to 65535"),
        ("[network]\np2p_port = \"4,001\"", "2: network.p2p_port = \"4,001\": expected a whole number from 0 to 65535"),
        ("[network]\np2p_port = 4.001", "2: network.p2p_port = 4.001: expected a whole number from 0 to 65535"),
        ("[network]\ngossip_enabled = 2", "2: network.gossip_enabled = 2: expected true or false"),
        ("[scheduler]\nlease_secs = \"1w\"", "expected a whole number from 2 to 86400 (seconds)"),
        (
            "[api]\nbind = \"8080\"",
            "2: api.bind = \"8080\": expected an IP address and a port, e.g. \"127.0.0.1:8080\"",
        ),
        ("[logging]\nlevel = \"loud\"", "expected error, warn, info, debug or trace"),
        ("[logging]\nformat = \"xml\"", "expected text or json"),
        ("environment = \"prod\"", "expected development, staging, production or test"),
        ("[cluster]\ninitial_members = [\"10.0.0.1:4001\"]", "\"10.0.0.1:4001\": expected a multiaddr with /p2p/"),
        ("[network]\nexternal_addresses = 5", "expected a list, e.g. [\"a\", \"b\"]"),
        ("[network]\nexternal_addresses = \"x\"", "\"x\": expected a multiaddr"),
        ("[kafka]\nbootstrap_servers = [\"localhost\"]", "\"localhost\": expected host:port"),
        ("[kafka]\nbootstrap_servers = \"a:1;b:2\"", "\"a:1;b:2\": expected host:port"),
        ("[blockchain]\njob_manager_address = \"bf02\"", "expected 0x and 1 to 64 hex digits"),
        ("[node]\ndata_dir = \"\"", "must not be empty"),
    ];
    for (text, expected) in cases {
        let problems = refused(text);
        assert!(problems.contains(expected), "{text:?} gave {problems:?}");
    }
    assert!(refused("a = \nb = 1").starts_with("1: not valid TOML: "), "{}", refused("a = \nb = 1"));
    let missing = Sources { file: Some("/nowhere/c.toml".into()), ..Sources::default() };
    assert!(Config::load(&missing).unwrap_err().to_string().starts_with("/nowhere/c.toml: cannot be read: "));
}

#[test]
fn other_spellings_of_a_value_mean_the_same_in_every_layer() {
    let cases = [
        ("network.p2p_port", "4002", &["\"4002\"", "4_002", "\" 4002 \""][..]),
        ("network.mdns_enabled", "false", &["0", "\"False\"", "\"no\""]),
        ("scheduler.lease_secs", "120", &["\"120s\"", "\"2m\""]),
        ("logging.format", "\"json\"", &["\"JSON\"", "\" json\""]),
        ("api.bind", "\"127.0.0.1:9000\"", &["\"127.0.0.1:9000 \""]),
        ("kafka.bootstrap_servers", "[\"a:1\", \"b:2\"]", &["\"a:1, b:2\"", "[\" a:1\", \"b:2 \"]"]),
    ];
    for (key, plain, others) in cases {
        let (section, name) = key.split_once('.').unwrap();
        let expected = load_file(&format!("[{section}]\n{name} = {plain}")).unwrap().0;
        for other in others {
            let found = load_file(&format!("[{section}]\n{name} = {other}")).unwrap().0;
            assert_eq!(found, expected, "{key} = {other}");
            assert_eq!(load_flags(&[(key, &format!("{other}\r\n"))]).unwrap().0, expected, "--set {key}={other}");
        }
    }
}

#[test]
fn a_variable_from_a_windows_file_has_no_line_end() {
    let variables = set(&[
        ("CIRO__KAFKA__SECURITY_PROTOCOL", "sasl_plaintext\r"),
        ("CIRO__KAFKA__SASL_MECHANISM", "plain\r"),
        ("CIRO__KAFKA__SASL_USERNAME", "ciro\r"),
        ("CIRO__KAFKA__SASL_PASSWORD", " secret \r"),
    ]);
    let kafka = Config::load(&Sources { variables, ..Sources::default() }).unwrap().0.kafka;
    assert_eq!(kafka.sasl_password.unwrap().expose(), " secret ", "its blanks are its own");
    assert_eq!(kafka.sasl_username.unwrap().expose(), "ciro");
}

#[test]
fn a_data_directory_has_no_quotes_and_no_name_that_only_a_shell_replaces() {
    for text in ["new/data", "\"new/data\"", "'new/data'", "new/data\r"] {
        let variables = set(&[("CIRO__NODE__DATA_DIR", text)]);
        let node = Config::load(&Sources { variables, ..Sources::default() }).unwrap().0.node;
        assert_eq!(
            (node.data_dir.as_path(), node.key_file.as_path()),
            (Path::new("new/data"), Path::new("new/data/node.key"))
        );
    }
    let error = load_flags(&[("node.data_dir", "~/no-such-directory")]).unwrap_err().to_string();
    assert!(error.starts_with("flag --set node.data_dir: ") && error.contains("only a shell"), "{error}");
}

#[test]
fn a_file_may_have_any_unicode_encoding() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("c.toml");
    let text = "\u{feff}[network]\r\np2p_port = 4002\r\n";
    let utf16: Vec<u8> = text.encode_utf16().flat_map(u16::to_le_bytes).collect();
    for bytes in [text.as_bytes(), &utf16] {
        std::fs::write(&path, bytes).unwrap();
        let (config, layered) = Config::load(&Sources { file: Some(path.clone()), ..Sources::default() }).unwrap();
        assert_eq!(config.network.p2p_port, 4_002);
        assert_eq!(layered.origin("network.p2p_port"), Origin::File { path: path.clone(), line: 2 });
    }
}

#[test]
fn combinations_that_can_not_work_are_refused() {
    let twice = format!("/ip4/10.0.0.1/tcp/1/p2p/{PEER},/ip4/10.0.0.2/tcp/1/p2p/{PEER}");
    let cases: [(&[(&str, &str)], &str); 10] = [
        (&[("environment", "production"), ("api.bind", "127.0.0.1:0")], "api.bind: port 0 (any free port) is only for"),
        (
            &[("environment", "staging"), ("network.p2p_port", "0")],
            "network.p2p_port: port 0 (any free port) is only for",
        ),
        (&[("cluster.election_min_ms", "150")], "at least twice cluster.heartbeat_ms"),
        (&[("cluster.election_max_ms", "300")], "must be greater than election_min_ms (300)"),
        (&[("scheduler.lease_secs", "3")], "must be longer than scheduler.offline_after_ms"),
        (&[("cluster.initial_members", &twice)], "occurs twice"),
        (&[("environment", "production"), ("network.mdns_enabled", "true")], "is only for development and test"),
        (
            &[("network.discovery_enabled", "false"), ("network.mdns_enabled", "true")],
            "needs network.discovery_enabled",
        ),
        (
            &[("environment", "production"), ("blockchain.insecure_dev_key", "0x1")],
            "is only for development; in production",
        ),
        (&[("api.max_body_bytes", "200000")], "api.max_body_bytes: is too small for a payload"),
    ];
    for (pairs, expected) in cases {
        let problems = load_flags(pairs).unwrap_err().to_string();
        assert!(problems.contains(expected), "{pairs:?} gave {problems:?}");
        assert!(problems.starts_with("flag --set "), "{problems:?} must begin with the setting's origin");
    }
}

#[test]
fn combinations_that_do_work_are_accepted() {
    let (config, _) = load_flags(&[("api.bind", "127.0.0.1:0"), ("network.p2p_port", "0")]).unwrap();
    assert_eq!(config.network.p2p_port, 0);
    let (config, _) = load_flags(&[("network.discovery_enabled", "false")]).unwrap();
    assert!(!config.network.mdns_enabled, "mdns follows discovery unless it is configured");
    let members = format!("/ip4/10.0.0.1/tcp/1/p2p/{PEER},/dns/b.example/udp/1/quic-v1/p2p/{OTHER}");
    assert_eq!(load_flags(&[("cluster.initial_members", &members)]).unwrap().0.cluster.initial_members.len(), 2);
}

#[test]
fn valid_but_unwise_settings_cause_warnings() {
    let (config, _) = load_flags(&[("api.bind", "0.0.0.0:8080"), ("network.gossip_enabled", "false")]).unwrap();
    let warnings = config.warnings().join("\n");
    assert!(warnings.contains("the API on 0.0.0.0:8080 is reachable from other machines"), "{warnings}");
    assert!(warnings.contains("no jobs are assigned"), "{warnings}");
    let hasty = |silence| load_flags(&[("scheduler.offline_after_ms", silence)]).unwrap().0.warnings().join("\n");
    assert!(hasty("2499").contains("one late heartbeat can cost a worker its jobs"), "{}", hasty("2499"));
    assert_eq!(hasty("2500"), "");
}

#[test]
fn secrets_are_not_shown_anywhere() {
    let database = "postgresql://ciro:hunter2@db.example/ciro?password=hunter3";
    let rpc = "https://user:hunter4@rpc.example/v1/0123456789abcdef0123";
    let (config, layered) = load_flags(&[
        ("database_url", database),
        ("blockchain.rpc_url", rpc),
        ("blockchain.rpc_urls", "https://rpc.example/v2/0123456789abcdef0123,https://hunter7@rpc.example"),
        ("blockchain.insecure_dev_key", "0x0123456789abcdef"),
        ("kafka.security_protocol", "sasl_plaintext"),
        ("kafka.sasl_mechanism", "PLAIN"),
        ("kafka.sasl_username", "hunter5"),
        ("kafka.sasl_password", "hunter6"),
    ])
    .unwrap();
    assert_eq!(config.kafka.sasl_password.as_ref().unwrap().expose(), "hunter6");
    assert_eq!(config.database_url.as_ref().unwrap().expose(), database);
    for shown in [format!("{config:?}"), layered.print(), config.warnings().join(" ")] {
        for secret in ["hunter", "0123456789abcdef"] {
            assert!(!shown.contains(secret), "{secret} in {shown}");
        }
    }
    assert!(layered.print().contains("\"postgresql://***@db.example/ciro?***\""), "{}", layered.print());
    let refused = load_flags(&[("database_url", "mysql://ciro:hunter2@db/ciro")]).unwrap_err().to_string();
    assert!(refused.contains("expected postgresql://") && !refused.contains("hunter"), "{refused}");
}

#[test]
fn a_generated_file_contains_exactly_the_defaults() {
    for environment in Environment::ALL {
        let text = generate(environment);
        let (config, layered) = load_file(&text).unwrap();
        assert_eq!(config, Config::defaults(environment));
        for key in keys() {
            assert_ne!(layered.origin(key.path), Origin::Default, "{} is missing for {environment}", key.path);
        }
    }
}

#[test]
fn the_printed_configuration_can_be_used_as_a_file() {
    let (config, layered) = load_flags(&[("scheduler.window_ms", "250")]).unwrap();
    let printed = layered.print();
    assert!(printed.contains("window_ms = 250  # flag --set scheduler.window_ms"), "{printed}");
    assert_eq!(load_file(&printed).unwrap().0, config);
}

#[test]
fn every_key_is_in_a_section_and_documented() {
    for key in keys() {
        assert!(!key.doc.is_empty(), "{}", key.path);
        assert!(key.section().is_empty() || SECTIONS.iter().any(|(name, _)| *name == key.section()), "{}", key.path);
    }
}
