//! Which submissions are accepted, and the messages for refused ones.

use ciro_domain::Digest;
use ciro_domain::jobs::job::Input;
use ciro_domain::market::score::{Policy, Weights};
use ciro_domain::money::chain;

use super::*;
use ciro_domain::jobs::job::{Requirements, Retry};

fn check(body: &str) -> Result<ValidSubmission, Rejected> {
    Ok(Submission::from_json(body.as_bytes())?.check(16)?)
}

fn with(field: &str) -> String {
    format!(r#"{{"type":"sha256","payload":"aGk=",{field}}}"#)
}

#[test]
fn defaults_are_filled_in() {
    let checked = check(r#"{"type":"sha256","payload":"aGk="}"#).unwrap();
    assert_eq!(checked.payload.as_deref(), Some(&b"hi"[..]));
    assert_eq!(checked.spec.input, Input { sha256: Digest::of(b"hi"), size: 2, uri: None });
    assert_eq!((checked.spec.priority, checked.spec.timeout_secs, checked.spec.redundancy), (5, 3_600, 1));
    assert_eq!(*checked.spec.retry, Retry::default());
    assert_eq!(*checked.spec.requirements, Requirements::default());
}

#[test]
fn equivalent_submissions_have_the_same_fingerprint() {
    let plain = check(r#"{"type":"sha256","payload":"aGk="}"#).unwrap();
    let spelt =
        with(r#""priority":5.0,"redundancy":1,"settlement":"none","tags":[],"retry":{"multiplier":2},"input":null"#);
    assert_eq!(check(&spelt).unwrap().fingerprint(), plain.fingerprint());
    let other = check(r#"{"type":"sha256","payload":"aGo="}"#).unwrap();
    assert_ne!(other.fingerprint(), plain.fingerprint());
    let one = check(&with(r#""client_address":"0x0AbC""#)).unwrap();
    let two = check(&with(r#""client_address":"0xabc""#)).unwrap();
    assert_eq!(one.fingerprint(), two.fingerprint());
}

/// Stored jobs have these fingerprints. With another one, a submission that is repeated across an upgrade is a conflict.
#[test]
fn fingerprints_are_those_of_the_first_release() {
    let full = r#"{
        "type": "render", "input": {"uri": "https://example.org/a", "size": 5, "sha256": "SHA256"}, "priority": 7,
        "max_price": "50", "price_escalation": {"start": "10", "step": "5"}, "deadline": "2999-01-01T00:00:00Z",
        "timeout_secs": 60, "policy": "lowest_cost", "weights": {"price": 9}, "retry": {"max_attempts": 2},
        "requirements": {"min_ram_gb": 2, "required_frameworks": ["cuda"], "preferred_regions": ["eu"]},
        "redundancy": 3, "tags": ["a", "b"], "client_address": "0xabc", "callback_url": "https://example.org/hook"
    }"#;
    let limits = SubmissionLimits { callbacks: Some(Callbacks { allow_private: false }), ..16.into() };
    let full =
        Submission::from_json(full.replace("SHA256", &"ab".repeat(32)).as_bytes()).unwrap().check(limits).unwrap();
    let mut settled = full.clone();
    let (policy, confirmation) = (chain::Policy::SettleLater, chain::Confirmation::AcceptedL2);
    settled.asked.settlement = Some(SettlementTerms { policy, confirmation });
    let plain = check(r#"{"type":"sha256","payload":"aGk="}"#).unwrap();
    assert_eq!(
        [plain, full, settled].map(|checked| checked.fingerprint().to_string()),
        [
            "0x8b205c008351c40f363506f7f749aa41b0fd752c571e8e1db410b4270a29dc5f",
            "0x2500309d8b06979936a95cd5cca79be2b9374fa2253062d64c01a09d6f851af0",
            "0x76669d3c330fa9e53065f4907d0f59ca0da3e1ef673e9d77e3dc6bccb16a13cc"
        ]
    );
}

#[test]
fn a_name_needs_its_level_and_is_no_part_of_the_fingerprint() {
    let (plain, named) = (check(&with(r#""name":null"#)).unwrap(), check(&with(r#""name":"a/é.txt""#)).unwrap());
    assert_eq!((named.spec.name(), named.fingerprint()), (Some("a/é.txt"), plain.fingerprint()));
    let level = named.spec.level();
    assert_eq!(
        (check_level(&mut plain.spec.clone(), level - 1), check_level(&mut named.spec.clone(), level)),
        (Ok(()), Ok(()))
    );
    let refused = check_level(&mut named.spec.clone(), level - 1).unwrap_err();
    assert_eq!((refused.fault, refused.field, refused.hint), (ErrorKind::NotAvailable, "name", Some(RAISE_LEVEL)));
    for bad in ["", "a\\nb", &"é".repeat(128)] {
        assert_eq!(check(&with(&format!(r#""name":"{bad}""#))).unwrap_err().field.as_deref(), Some("name"), "{bad}");
    }
}

#[test]
fn a_price_factor_is_at_least_one_or_none() {
    let with_factor = |factor: &str| check(&with(&format!(r#""max_price_factor":{factor}"#)));
    for (factor, permille) in [("null", None), ("0", Some(0)), ("1.5", Some(1_500)), ("1e6", Some(1_000_000_000))] {
        assert_eq!(with_factor(factor).unwrap().spec.max_price_factor(), permille);
    }
    for factor in ["0.0001", "0.9999", "-1", "1000001", r#""none""#] {
        assert_eq!(with_factor(factor).unwrap_err().field.as_deref(), Some("max_price_factor"), "{factor}");
    }
}

#[test]
fn units_are_converted() {
    let body = with(r#""requirements":{"min_ram_gb":1.5,"max_worker_load":0.25},"retry":{"multiplier":1.5}"#);
    let spec = check(&body).unwrap().spec;
    assert_eq!(spec.requirements.min_ram_mb, 1_536);
    assert_eq!(spec.requirements.max_worker_load_permille, 250);
    assert_eq!(spec.retry.multiplier_permille, 1_500);
}

#[test]
fn spaces_around_names_of_requirements_are_removed() {
    let body = with(r#""requirements":{"required_frameworks":["cuda "],"preferred_regions":[" eu"]},"tags":[" a"]"#);
    let spec = check(&body).unwrap().spec;
    assert_eq!(
        (&spec.requirements.required_frameworks[0], &spec.requirements.preferred_regions[0]),
        (&"cuda".into(), &"eu".into())
    );
    assert_eq!(spec.tags, [" a"], "a tag is the client's own");
    assert!(check(&with(r#""requirements":{"required_frameworks":[" "]}"#)).is_err());
}

#[test]
fn every_field_is_validated_and_named_in_errors() {
    let cases = [
        (r#""priority":999"#, "priority", "priority must be from 1 to 10, not 999"),
        (r#""priority":-1"#, "priority", "priority must be from 1 to 10, not -1"),
        (r#""timeout_secs":0"#, "timeout_secs", "timeout_secs must be from 1 to 604800, not 0"),
        (r#""redundancy":6"#, "redundancy", "redundancy must be from 1 to 5, not 6"),
        (r#""max_price":"1e3""#, "max_price", "max_price must be a decimal string of at most 38 digits"),
        (r#""max_price":5"#, "max_price", "max_price must be a string, not an integer"),
        (r#""tags":["",""]"#, "tags", "tags[0] must have from 1 to 64 characters, not 0"),
        (r#""client_address":"0xg""#, "client_address", ""),
        (r#""deadline":"soon""#, "deadline", ""),
        (r#""settlement":"chain""#, "settlement", ""),
        (r#""callback_url":"http://x""#, "callback_url", ""),
        (r#""input":{"uri":"http://x/"}"#, "input", "input must not be given together with payload"),
        (r#""input":[]"#, "input", "input must be an object, not an array"),
        (r#""retry":{"multiplier":0}"#, "retry.multiplier", "retry.multiplier must be from 1 to 100, not 0"),
        (r#""requirements":{"min_ram_gb":-1}"#, "requirements.min_ram_gb", ""),
        (r#""requirements":{"min_reputation":1001}"#, "requirements.min_reputation", ""),
        (r#""policy":"mine""#, "policy", ""),
        (r#""weights":{"price":101}"#, "weights.price", "weights.price must be from 0 to 100, not 101"),
        (r#""weights":{}"#, "weights", "weights must not all be 0"),
        (r#""requirements":{"gpu":1}"#, "requirements.gpu", "requirements.gpu is not a field of this body"),
        (r#""requirements":[]"#, "requirements", "requirements must be an object, not an array"),
    ];
    for (field, path, detail) in cases {
        let rejected = check(&with(field)).expect_err(field);
        assert_eq!(rejected.field.as_deref(), Some(path), "{field}");
        if !detail.is_empty() {
            assert_eq!(rejected.message, detail, "{field}");
        }
    }
}

#[test]
fn numbers_may_be_in_quotes_and_names_as_protobuf_writes_them() {
    let spec = check(&with(r#""priority":"7","timeoutSecs":"60","requirements":{"min_ram_gb":"1.5"}"#)).unwrap().spec;
    assert_eq!((spec.priority, spec.timeout_secs, spec.requirements.min_ram_mb), (7, 60, 1_536));
    for (field, detail) in [
        (r#""priority":"high""#, "priority must be an integer, not a string"),
        (r#""priority":7,"priority":8"#, "priority is given twice"),
        (r#""maxPrice":"1","max_price":"2""#, "max_price is given twice"),
    ] {
        assert_eq!(check(&with(field)).unwrap_err().message, detail, "{field}");
    }
}

#[test]
fn policy_and_weights_are_accepted() {
    let spec = check(&with(r#""policy":"lowest_cost""#)).unwrap().spec;
    assert_eq!((spec.policy, spec.weights), (Policy::LowestCost, None));
    let spec = check(&with(r#""weights":{"time":3}"#)).unwrap().spec;
    assert_eq!(spec.weights, Some(Weights { price: 0, time: 3, reputation: 0, load: 0, distance: 0 }));
}

#[test]
fn refused_values_may_have_any_size() {
    let large = with(&format!(r#""input":[{}]"#, vec!["0"; 10_000].join(",")));
    assert_eq!(check(&large).unwrap_err().field.as_deref(), Some("input"));
}

#[test]
fn an_input_may_be_a_reference() {
    let reference =
        |uri: &str, sha256: &str| format!(r#"{{"type":"a","input":{{"uri":"{uri}","sha256":"{sha256}","size":5}}}}"#);
    let digits = "2cf24dba5fb0a30e26e83b2ac5b9e29e1b161e5c1fa7425e73043362938b9824";
    for sha256 in [digits.to_owned(), format!("0x{digits}"), digits.to_uppercase()] {
        let checked = check(&reference("https://example.org/a?b=c", &sha256)).unwrap();
        let uri = Some("https://example.org/a?b=c".into());
        assert_eq!(checked.spec.input, Input { sha256: Digest::of(b"hello"), size: 5, uri });
        assert_eq!((checked.payload, checked.spec.input.scheme()), (None, Some("https")));
    }
    assert!(check(&reference("file:///srv/data/x", digits)).is_ok());
    for (uri, word) in [
        ("s3://bucket/x", "must begin with"),
        ("HTTP://example.org/", "must begin with"),
        ("/srv/data/x", "must begin with"),
        ("file://host/srv/x", "must have no host"),
        ("file:///srv/data/", "must have the path of a file"),
        ("http://user@example.org/", "user name or password"),
        ("http://:secret@example.org/", "user name or password"),
        ("http://example.org/#part", "fragment"),
        ("http://", "is not a URI"),
        ("http://exa mple.org/", "visible ASCII"),
        (&format!("http://example.org/{}", "x".repeat(2_000)), "at most 2000"),
    ] {
        let rejected = check(&reference(uri, digits)).expect_err(uri);
        assert_eq!(rejected.field.as_deref(), Some("input.uri"), "{uri}");
        assert!(rejected.message.contains(word), "{}", rejected.message);
    }
    for (body, field) in [
        (reference("http://example.org/", "abc"), "input.sha256"),
        (r#"{"type":"a","input":{}}"#.to_owned(), "input.uri"),
        (r#"{"type":"a","input":{"uri":"http://x/"}}"#.to_owned(), "input.sha256"),
        (format!(r#"{{"type":"a","input":{{"uri":"http://x/","sha256":"{digits}"}}}}"#), "input.size"),
        (format!(r#"{{"type":"a","input":{{"uri":"http://x/","sha256":"{digits}","size":-1}}}}"#), "input.size"),
        (r#"{"type":"a","input":{"url":"http://x/"}}"#.to_owned(), "input.url"),
    ] {
        assert_eq!(check(&body).expect_err(&body).field.as_deref(), Some(field), "{body}");
    }
}

#[test]
fn payloads_are_base64_within_the_limit() {
    let large = json_format::base64(&[0; 17]);
    let cases = [
        (r#"{"type":"a"}"#.to_owned(), code::MISSING_FIELD),
        (r#"{"type":"a","payload":"%"}"#.to_owned(), code::INVALID_FIELD),
        (format!(r#"{{"type":"a","payload":"{large}"}}"#), code::TOO_LARGE),
        (r#"{"type":"A","payload":""}"#.to_owned(), code::INVALID_FIELD),
        (r#"{"type":"","payload":""}"#.to_owned(), code::INVALID_FIELD),
        (r#"{"type":"a-b","payload":""}"#.to_owned(), code::INVALID_FIELD),
    ];
    for (body, code) in cases {
        assert_eq!(check(&body).expect_err(&body).code, code, "{body}");
    }
}

#[test]
fn addresses_are_below_two_to_the_251() {
    for good in ["0x0", "0x00", "0x7ff", &format!("0x7{}", "f".repeat(62)), &format!("0x07{}", "f".repeat(62))] {
        assert!(address(good).is_ok(), "{good}");
    }
    for bad in ["", "0x", "7", "0x-1", &format!("0x8{}", "0".repeat(62)), &format!("0x1{}", "0".repeat(63))] {
        assert!(address(bad).is_err(), "{bad}");
    }
}

#[test]
fn a_deadline_must_be_in_the_future() {
    let checked = check(&with(r#""deadline":"2030-01-01T00:00:00Z""#)).unwrap();
    let deadline = checked.spec.deadline.unwrap();
    assert!(checked.deadline_ahead(Timestamp(deadline.0 - 1)).is_ok());
    assert_eq!(checked.deadline_ahead(deadline).unwrap_err().field, "deadline");
}

#[test]
fn a_job_with_a_gpu_that_omits_metered_may_be_metered_from_level_9_and_keeps_its_fingerprint() {
    use ciro_domain::jobs::extension::JobExtension::MayBeMetered;
    let of = |fields: &str| check(&with(fields)).unwrap();
    let (mut open, refused) = (of(r#""resources":{"gpus":1}"#), of(r#""resources":{"gpus":1},"metered":false"#));
    assert_eq!(open.fingerprint(), refused.fingerprint());
    assert!(open.spec.extensions.contains(&MayBeMetered) && !refused.spec.extensions.contains(&MayBeMetered));
    for other in [r#""resources":{"cpus":1}"#, r#""resources":{"gpus":1},"redundancy":3"#] {
        assert!(!of(other).spec.extensions.contains(&MayBeMetered), "{other}");
    }
    check_level(&mut open.spec, 8).unwrap();
    assert_eq!(open.spec, refused.spec);
}
