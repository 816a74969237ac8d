//! The files of a released version stay usable. `crates/agent/tests/released/README.md` describes
//! how they were made.

use std::fs::{self, File};
use std::path::PathBuf;

use flate2::read::GzDecoder;

use super::Contexts;

#[test]
fn a_context_of_0_7_and_its_identity_are_read_whole() {
    let archive = PathBuf::from(std::env::var_os("CARGO_MANIFEST_DIR").unwrap())
        .join("../agent/tests/released/161d3b75.tar.gz");
    let root = tempfile::tempdir().unwrap();
    let mut archive = tar::Archive::new(GzDecoder::new(File::open(archive).unwrap()));
    archive.unpack(&root).unwrap();
    let directory = root.path().join("context");

    let file = directory.join("contexts.yaml");
    let read = Contexts::read(&file).unwrap();
    let written = serde_saphyr::to_string(&read).unwrap();
    assert_eq!(written, fs::read_to_string(file).unwrap());
    let context = read.get(read.current.as_ref().unwrap()).unwrap();
    assert_eq!(context.endpoints.len(), 2);
    let identity = directory.join(context.identity.file_name().unwrap());
    crate::identity::client_config(&identity).unwrap();
}
