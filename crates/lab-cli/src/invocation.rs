//! Determines how to invoke `khactl`, so that a suggested command can be run as printed.

use std::ffi::OsStr;
use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;

const NAME: &str = "khactl";

/// `khactl` if `PATH` resolves that name to the one beside this program, or else the path of that.
pub(crate) fn invocation() -> String {
    let path = std::env::var_os("PATH").unwrap_or_default();
    match std::env::current_exe() {
        Ok(this) => invocation_for(&this.with_file_name(NAME), &path),
        Err(_) => NAME.to_owned(),
    }
}

fn invocation_for(this: &Path, path: &OsStr) -> String {
    let found = std::env::split_paths(path)
        .map(|directory| directory.join(NAME))
        .find(|found| is_executable(found));
    let is_this = found.is_some_and(|found| match (found.canonicalize(), this.canonicalize()) {
        (Ok(found), Ok(this)) => found == this,
        _ => false,
    });
    if is_this {
        NAME.to_owned()
    } else {
        let path = this.to_string_lossy();
        shlex::try_quote(&path)
            .expect("a path has no NUL")
            .into_owned()
    }
}

fn is_executable(path: &Path) -> bool {
    fs::metadata(path).is_ok_and(|found| found.is_file() && found.permissions().mode() & 0o111 != 0)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn binary(directory: &Path, mode: u32) -> std::path::PathBuf {
        fs::create_dir_all(directory).unwrap();
        let path = directory.join(NAME);
        fs::write(&path, "").unwrap();
        fs::set_permissions(&path, fs::Permissions::from_mode(mode)).unwrap();
        path
    }

    #[test]
    fn the_bare_name_is_used_only_if_path_resolves_it_to_this_binary() {
        let dir = tempfile::tempdir().unwrap();
        let directory = |name: &str| dir.path().join(name);
        let this = binary(&directory("this one"), 0o755);
        binary(&directory("other"), 0o755);
        binary(&directory("data"), 0o644);
        fs::create_dir(directory("linked")).unwrap();
        std::os::unix::fs::symlink(&this, directory("linked").join(NAME)).unwrap();
        let with_path = |directories: &[&str]| {
            let path =
                std::env::join_paths(directories.iter().map(|name| directory(name))).unwrap();
            invocation_for(&this, &path)
        };
        let full = format!("'{}'", this.display());
        assert_eq!(with_path(&[]), full);
        assert_eq!(with_path(&["empty", "this one", "other"]), NAME);
        assert_eq!(with_path(&["data", "linked", "other"]), NAME);
        assert_eq!(with_path(&["other", "this one"]), full);
        assert_eq!(with_path(&["data"]), full);
    }
}
