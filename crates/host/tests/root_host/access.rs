//! Reading and writing as a component's user; needs root to become one.

use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt;

use khactl_host::access::{read_as, writable_as};

const USER: &str = "khactl-no-such-user";

#[tokio::test]
async fn access_is_that_of_the_user_and_not_roots() {
    let root = tempfile::tempdir().unwrap();
    let at = |name: &str| root.path().join(name).display().to_string();
    for directory in ["closed", "open"] {
        fs::create_dir(at(directory)).unwrap();
    }
    for file in ["public", "private", "closed/public", "$(odd) 'name'"] {
        fs::write(at(file), "content").unwrap();
        fs::set_permissions(at(file), Permissions::from_mode(0o644)).unwrap();
    }
    for (name, mode) in [
        ("", 0o755),
        ("private", 0o600),
        ("closed", 0o700),
        ("open", 0o777),
    ] {
        fs::set_permissions(at(name), Permissions::from_mode(mode)).unwrap();
    }

    assert_eq!(read_as(USER, &at("public"), 4).await.unwrap(), b"cont");
    assert!(read_as(USER, &at("$(odd) 'name'"), 1).await.is_ok());
    for (name, reason) in [
        ("private", "Permission denied"),
        ("closed/public", "Permission denied"),
        ("missing", "No such file or directory"),
        ("open", "Is a directory"),
    ] {
        let error = read_as(USER, &at(name), 1).await.unwrap_err();
        assert!(error.ends_with(reason), "{name}: {error}");
    }

    for (name, directory, writable) in [
        ("open/new/audit.log", false, true),
        ("open", true, true),
        ("open", false, false),
        ("public", false, false),
        ("public/below", false, false),
        ("audit.log", false, false),
        ("closed/audit.log", false, false),
    ] {
        let found = writable_as(USER, &at(name), directory).await;
        assert_eq!(found.is_ok(), writable, "{name}: {found:?}");
    }
    assert_eq!(fs::read_dir(at("open")).unwrap().count(), 0);
}
