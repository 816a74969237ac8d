//! The key file that khad keeps for each cluster, so that its backups stay readable after a reset.
//!
//! It is an age identity file. Its comments name the keys that may have signed a backup.

use std::fs;
use std::path::{Path, PathBuf};

use zeroize::Zeroizing;

use crate::keys::{SIGNER_COMMENT, identity_text};
use crate::{Keys, Signer};

/// Below khad's data directory: the built-in backup.
pub const BUILT_IN_DIRECTORY: &str = "built-in-backup";
/// Below khad's data directory: the key files.
pub const KEY_DIRECTORY: &str = "backup-keys";
const EXTENSION: &str = "key";

/// Where a host keeps the key file of that cluster.
pub fn path(data_directory: &Path, cluster_id: &str) -> PathBuf {
    let name = format!("{cluster_id}.{EXTENSION}");
    data_directory.join(KEY_DIRECTORY).join(name)
}

/// The file `stored`, with the identity and the signer of each sealing key that it lacks. Lines that
/// are damaged are left out, because one of them would make the whole file unusable.
pub fn extended(stored: &str, cluster_id: &str, sealing_keys: &[[u8; 32]]) -> Zeroizing<String> {
    let mut text = Zeroizing::new(String::new());
    let mut add = |line: &str| {
        if text.lines().all(|known| known != line) {
            text.extend([line, "\n"]);
        }
    };
    add(&format!(
        "# The keys of the backups of khactl cluster {cluster_id}. Keep this file secret."
    ));
    let is_intact = |line: &&str| line.starts_with(SIGNER_COMMENT) || Keys::parse(line).is_ok();
    stored.lines().filter(is_intact).for_each(&mut add);
    for key in sealing_keys {
        let signer = Signer::derive(key).fingerprint();
        add(&format!("{SIGNER_COMMENT} {signer}"));
        add(&identity_text(key));
    }
    text
}

/// The keys in the key files of this host, and of the disk that `source` is on if that is a built-in
/// backup or a part of one. A file that cannot be read contributes nothing.
pub fn find(data_directory: Option<&Path>, source: &Path) -> Keys {
    let source = source.canonicalize().unwrap_or_default();
    let mut above = source.ancestors();
    let built_in = above.find(|path| path.ends_with(BUILT_IN_DIRECTORY));
    let directories = built_in.and_then(Path::parent).into_iter();
    let files = directories
        .chain(data_directory)
        .flat_map(|directory| fs::read_dir(directory.join(KEY_DIRECTORY)))
        .flatten()
        .flatten();
    files
        .filter_map(|file| fs::read_to_string(file.path()).ok())
        .filter_map(|text| Keys::parse(&Zeroizing::new(text)).ok())
        .fold(Keys::default(), Keys::merge)
}
