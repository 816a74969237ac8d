//! The kernel's table of mounts (proc_pid_mountinfo(5)).

use std::ffi::OsString;
use std::io;
use std::os::unix::ffi::OsStringExt;
use std::path::PathBuf;

/// One line of the table.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Mount {
    /// The directory of the file system that is mounted.
    pub root: PathBuf,
    pub point: PathBuf,
    /// The file system's options if this is a cgroup v1 hierarchy. They include its controllers.
    cgroup_options: Option<String>,
}

impl Mount {
    /// Whether this is the cgroup v1 hierarchy of a controller, such as `cpu` or `name=systemd`.
    pub fn has_controller(&self, controller: &str) -> bool {
        let options = self.cgroup_options.as_deref();
        options.is_some_and(|all| all.split(',').any(|option| option == controller))
    }
}

/// The mounts that the calling thread sees.
pub fn read() -> io::Result<Vec<Mount>> {
    std::fs::read("/proc/thread-self/mountinfo").map(parse)
}

/// Parses the text of a table.
pub fn parse(table: impl AsRef<[u8]>) -> Vec<Mount> {
    let mount = |line: &[u8]| {
        let mut fields = line.split(|byte| *byte == b' ');
        let (root, point) = (unescape(fields.nth(3)?), unescape(fields.next()?));
        let mut file_system = fields.skip_while(|field| *field != b"-").skip(1);
        let is_cgroup = file_system.next().is_some_and(|kind| kind == b"cgroup");
        let options = file_system.nth(1).filter(|_| is_cgroup);
        Some(Mount {
            root,
            point,
            cgroup_options: options.map(|text| String::from_utf8_lossy(text).into_owned()),
        })
    };
    let lines = table.as_ref().split(|byte| *byte == b'\n');
    lines.filter_map(mount).collect()
}

/// Decodes a path of this table or of fstab, in which a space, a tab, a line break and a backslash
/// are a backslash and three octal digits.
pub fn unescape(mut field: &[u8]) -> PathBuf {
    let mut bytes = Vec::with_capacity(field.len());
    while let Some((&first, rest)) = field.split_first() {
        let escaped = rest
            .get(..3)
            .filter(|_| first == b'\\')
            .and_then(|digits| u8::from_str_radix(str::from_utf8(digits).ok()?, 8).ok());
        bytes.push(escaped.unwrap_or(first));
        field = if escaped.is_some() { &rest[3..] } else { rest };
    }
    OsString::from_vec(bytes).into()
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use super::*;

    #[test]
    fn mount_points_are_unescaped() {
        let table =
            b"21 1 0:5 / /a\\040b/c\\134040 rw - tmpfs x rw\n22 1 0:6 /src /d rw - ext4 y rw\n";
        let points: Vec<_> = parse(table).into_iter().map(|it| it.point).collect();
        assert_eq!(points, [Path::new("/a b/c\\040"), Path::new("/d")]);
    }
}
