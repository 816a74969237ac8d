//! Parsing of keys, credentials and S3 options. No error or debug output shows a secret.

use std::path::Path;

use khactl_backup::{
    Keys, Recipients, S3, S3Credentials, S3Options, Signer, key_file, require_signer,
};

use crate::support::{Operator, code, message, signer};

#[test]
fn age_keys_are_validated_without_echo() {
    let operator = Operator::new();
    let (secret, public) = (operator.secret(), operator.public());
    let keys = Keys::parse(&format!("\u{feff}# created\r\n\r\n{secret}\r\n")).unwrap();
    for text in [
        format!("{keys:?} {:?}", signer()),
        message(Keys::parse(&format!("{secret}X"))),
        message(Recipients::parse([&secret])),
    ] {
        assert!(!text.contains(&secret[16..30]), "{text}");
    }
    assert!(message(Keys::parse(&public)).contains("public key"));
    assert_eq!(code(Keys::parse("# nothing")), "KHA2513");
    assert!(message(Recipients::parse([&*public, "age1x"])).contains("recipient 2"));
}

#[test]
fn credentials_files_and_environment_files_parse() {
    let expected = S3Credentials::Keys {
        access_key_id: "id".to_owned(),
        secret_access_key: "s3/cr+t=".to_owned().into(),
        session_token: None,
    };
    let pair = "aws_access_key_id = id\naws_secret_access_key = s3/cr+t= # comment\n";
    let other = "aws_access_key_id=x\naws_secret_access_key=y\naws_session_token=z\n";
    for text in [
        format!("[backup]\n{pair}"),
        format!("[a]\n{other}[default]\n{pair}#aws_access_key_id=old\n[profile b]\n{other}"),
        "\u{feff}export AWS_ACCESS_KEY_ID=\"id\"\r\nAWS_SECRET_ACCESS_KEY='s3/cr+t='\r\n".into(),
    ] {
        assert_eq!(S3Credentials::parse(&text).unwrap(), expected, "{text}");
    }
    for (text, cause) in [
        (format!("[a]\n{pair}[b]\n{other}"), "several profiles"),
        ("aws_secret_access_key=s3/cr+t=".into(), "key_id is missing"),
        (pair.replace("= id", "= \u{e9}"), "invalid character"),
    ] {
        let text = message(S3Credentials::parse(&text));
        assert!(text.contains(cause) && !text.contains("cr+t"), "{text}");
    }
    assert_eq!(format!("{expected:?}"), "Keys(redacted)");
}

#[test]
fn s3_options_are_validated() {
    let check = |edit: fn(&mut S3Options), expected: &str| {
        let mut options = crate::minio::options("http://127.0.0.1:1".to_owned());
        edit(&mut options);
        let text = message(S3::new(&options));
        assert!(text.contains(expected) && !text.contains("pw"), "{text}");
    };
    check(|o| o.url = "bucket/prefix".into(), "s3://BUCKET");
    check(|o| o.url = "s3://id:pw@bucket".into(), "s3://BUCKET");
    check(|o| o.url = "s3://bucket/a/../b".into(), "prefix");
    check(|o| o.endpoint = Some("localhost:1".into()), "endpoint");
    check(
        |o| o.endpoint = Some("http://a:pw@localhost".into()),
        "endpoint",
    );
    check(|o| o.region = Some("eu west".into()), "region");
    check(|o| o.virtual_hosted = true, "DNS name");
    check(|o| o.ca_pem = Some("text".into()), "PEM");
}

#[test]
fn a_key_file_only_gains_keys_and_is_found_beside_the_built_in_backup() {
    let (first, second) = ([1; 32], [2; 32]);
    let old = key_file::extended("", "c1", &[first]);
    let saved = format!("{}AGE-SECRET-KEY-1DAMAGED\n", *old).replace('\n', "\r\n");
    let text = key_file::extended(&saved, "c1", &[second]);
    assert_eq!(text, key_file::extended(&text, "c1", &[first, second]));

    let disk = tempfile::tempdir().unwrap();
    let (file, source) = (
        key_file::path(disk.path(), "c1"),
        disk.path().join("built-in-backup/c1"),
    );
    for directory in [file.parent().unwrap(), &source] {
        std::fs::create_dir_all(directory).unwrap();
    }
    std::fs::write(file, &text).unwrap();
    let signers = [first, second].map(|key| Signer::derive(&key).fingerprint());
    let elsewhere = Path::new("/nowhere");
    assert!(key_file::find(None, disk.path()).signers().is_empty());
    for keys in [
        key_file::find(None, &source),
        key_file::find(Some(disk.path()), elsewhere),
    ] {
        assert_eq!(format!("{keys:?}"), "Keys(2 redacted)");
        require_signer("it", &signers[1], keys.signers()).unwrap();
        let forged = require_signer("it", &signer().fingerprint(), keys.signers());
        assert!(message(forged).contains(&signers[0]));
    }
}
