//! The order of the layers, and the errors that name them.

use super::*;

fn read(text: &str, environment: &[(&str, &str)], flags: Vec<Setting>) -> Result<File, String> {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("worker.toml");
    std::fs::write(&path, text).unwrap();
    let environment = environment.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned()));
    let layered = Layered::read(Some(&path), environment, flags);
    layered.map(|layered| layered.file).map_err(|error| error.to_string().replace(path.to_str().unwrap(), "FILE"))
}

#[test]
fn flags_win_over_the_environment_over_the_file_over_defaults() {
    let text = "[location]\nregion = \"file\"\ncountry = \"file\"\n[network]\nname = \"file\"";
    let environment = [("CIRO_WORKER__LOCATION__REGION", "env"), ("CIRO_WORKER__LOCATION__COUNTRY", "env")];
    let flag = Setting::new("location.region", "flag", Origin::Flag("--region".to_owned()));
    let file = read(text, &environment, vec![flag]).unwrap();
    assert_eq!((file.location.region.as_str(), file.location.country.as_str()), ("flag", "env"));
    assert_eq!((file.network.name.as_str(), file.worker.heartbeat_ms), ("file", 1_000));
    assert!(file.jobs.is_empty(), "a file replaces all job types of the example");
}

#[test]
fn without_a_file_the_example_is_used() {
    let layered = Layered::read(None, [], vec![]).unwrap();
    let kinds: Vec<&str> = layered.file.jobs.keys().map(String::as_str).collect();
    assert_eq!(kinds, ["compress", "custom", "sha256", "sleep", "sum", "wordcount"]);
}

#[test]
fn the_time_used_is_charged_by_default() {
    assert!(read(EXAMPLE, &[], vec![]).unwrap().price.charge_time_used);
    assert!(read("", &[], vec![]).unwrap().price.charge_time_used);
    assert!(Layered::read(None, [], vec![]).unwrap().file.price.charge_time_used);
}

#[test]
fn the_example_has_the_default_values() {
    let example = Layered::read(None, [], vec![]).unwrap().file;
    let bare = read("", &[], vec![]).unwrap();
    let without_jobs = File { jobs: BTreeMap::new(), ..example };
    assert_eq!(toml::to_string(&without_jobs).unwrap(), toml::to_string(&bare).unwrap());
}

#[test]
fn an_unknown_key_is_refused_with_the_name_of_its_layer() {
    let error = read("[worker]\ndatadir = 1", &[], vec![]).unwrap_err();
    assert!(error.starts_with("FILE: worker") && error.contains("data_dir"), "{error}");
    let error = read("", &[("CIRO_WORKER__WORKER__DATADIR", "x")], vec![]).unwrap_err();
    assert!(error.starts_with("CIRO_WORKER__WORKER__DATADIR: worker"), "{error}");
    let error = read("", &[("CIRO_WORKER__REGION", "x")], vec![]).unwrap_err();
    assert!(error.contains("SECTION__KEY"), "{error}");
}

#[test]
fn an_invalid_value_is_refused_with_what_is_expected() {
    let error = read("[worker]\nheartbeat_ms = \"soon\"", &[], vec![]).unwrap_err();
    assert!(
        error.starts_with("FILE: worker.heartbeat_ms: ") && error.ends_with("expected a whole number, 0 or more"),
        "{error}"
    );
    let error = read("[price]\ndefault = \"cheap\"", &[], vec![]).unwrap_err();
    assert!(error.starts_with("FILE: price.default: ") && error.contains("a whole number"), "{error}");
    let error = read("", &[("CIRO_WORKER__LOG__FORMAT", "xml")], vec![]).unwrap_err();
    assert!(error.starts_with("CIRO_WORKER__LOG__FORMAT: log.format: ") && error.contains("`json`"), "{error}");
    assert!(read("\n[worker", &[], vec![]).unwrap_err().starts_with("FILE:2: not valid TOML: "));
    let error = read("[inputs]\nschemes = 5", &[], vec![]).unwrap_err();
    assert!(error.ends_with("expected a list"), "{error}");
    assert!(read("[bidding]\ncommand = \"sh -c 'a, b'\"", &[], vec![]).is_err(), "commas belong to the command");
}

#[test]
fn a_variable_for_a_text_key_is_not_parsed() {
    for address in ["0x1f", "0xffffffffffffffff", "0x5ca1ab1e5ca1ab1e5ca1ab1e5ca1ab1e", "\"0x1f\""] {
        let file = read("", &[("CIRO_WORKER__WORKER__PAYOUT_ADDRESS", address)], vec![]).unwrap();
        assert_eq!(file.worker.payout_address, address.trim_matches('"'));
    }
    let others = [("CIRO_WORKER__LOCATION__REGION", "7.5"), ("CIRO_WORKER__WORKER__HEARTBEAT_MS", "2000")];
    let file = read("", &others, vec![]).unwrap();
    assert_eq!((file.location.region.as_str(), file.worker.heartbeat_ms), ("7.5", 2_000));
}

#[test]
fn a_variable_for_a_list_is_split_at_commas() {
    for (text, items) in
        [("file", &["file"][..]), ("https, file", &["https", "file"]), ("[\"file\"]", &["file"]), ("", &[])]
    {
        let file = read("", &[("CIRO_WORKER__INPUTS__SCHEMES", text)], vec![]).unwrap();
        assert_eq!(file.inputs.schemes, items, "{text:?}");
    }
}

#[test]
fn other_spellings_of_a_value_mean_the_same() {
    let plain = "[worker]\nheartbeat_ms = 2000\n[capabilities]\nuse_gpus = false\nframeworks = [\"a\", \"b\"]\n\
        tee = \"cpu\"\n[location]\nlatitude = 50.5\n[log]\nformat = \"json\"\n[price]\ndefault = \"7\"\n\
        [jobs.x]\nbuiltin = \"noop\"\nmax_run_secs = 120";
    let other = "[worker]\nheartbeat_ms = \"2s\"\n[capabilities]\nuse_gpus = \"No\"\nframeworks = \"a, b\"\n\
        tee = \"CPU\"\n[location]\nlatitude = \"50.5\"\n[log]\nformat = \"JSON \"\n[price]\ndefault = \" 7 \"\n\
        [jobs.x]\nbuiltin = \"Noop\"\nmax_run_secs = \"2m\"";
    let variables = [
        ("CIRO_WORKER__WORKER__HEARTBEAT_MS", "2_000\r"),
        ("CIRO_WORKER__CAPABILITIES__USE_GPUS", "False"),
        ("CIRO_WORKER__CAPABILITIES__FRAMEWORKS", "\"a,b\""),
        ("CIRO_WORKER__CAPABILITIES__TEE", "cpu\r"),
        ("CIRO_WORKER__LOCATION__LATITUDE", "50.5\r"),
        ("CIRO_WORKER__LOG__FORMAT", "\"json\""),
        ("CIRO_WORKER__PRICE__DEFAULT", "7\r"),
        ("CIRO_WORKER__JOBS__X__BUILTIN", "noop\r"),
        ("CIRO_WORKER__JOBS__X__MAX_RUN_SECS", "2m"),
    ];
    let written = |file: File| toml::to_string(&file).unwrap();
    let expected = written(read(plain, &[], vec![]).unwrap());
    assert_eq!(written(read(other, &[], vec![]).unwrap()), expected);
    assert_eq!(written(read("", &variables, vec![]).unwrap()), expected);
}

#[test]
fn a_file_from_windows_is_read() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("worker.toml");
    let text = "\u{feff}[location]\r\nregion = \"eu\"\r\n";
    std::fs::write(&path, text.encode_utf16().flat_map(u16::to_le_bytes).collect::<Vec<u8>>()).unwrap();
    assert_eq!(Layered::read(Some(&path), [], vec![]).unwrap().file.location.region, "eu");
}

#[test]
fn amounts_may_be_strings_or_numbers() {
    let file =
        read("[price]\ndefault = 7\nby_type = { video = \"340282366920938463463374607431768211455\" }", &[], vec![]);
    let file = file.unwrap();
    assert_eq!(file.price.default.0.to_string(), "7");
    assert_eq!(file.price.by_type["video"].0.to_string(), u128::MAX.to_string());
    let file = read("", &[("CIRO_WORKER__PRICE__DEFAULT", "12")], vec![]).unwrap();
    assert_eq!(file.price.default.0.to_string(), "12");
}
