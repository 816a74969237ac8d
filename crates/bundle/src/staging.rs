//! A bundle on its way into its place: a directory beside that, which nobody takes for a bundle yet.
//!
//! ```text
//! begin ─► files come, at once or over several runs ─► commit: verified, on the disk, renamed
//! ```
//!
//! What another run left is used again where it belongs to the same digest, and removed otherwise.

use std::fs::{self, File, OpenOptions, Permissions};
use std::io;
use std::os::unix::fs::{OpenOptionsExt as _, PermissionsExt as _};
use std::path::{Path, PathBuf};

use rustix::fs::{CWD, RenameFlags, renameat_with};

use crate::digest;
use crate::elf;
use crate::error::BundleError;
use crate::manifest::{MANIFEST, Manifest, ProgramEntry, host_arch};

/// So much of a digest tells two staging directories apart.
const DIGEST_SHOWN: usize = 16;

/// What a bundle leaves to others on its disk.
const SPARE_BYTES: u64 = 64 << 20;

/// A bundle that is not whole yet.
#[derive(Debug)]
pub struct Staging {
    target: PathBuf,
    directory: PathBuf,
    manifest: Manifest,
    text: Vec<u8>,
    digest: String,
}

impl Staging {
    /// For the bundle with that manifest, which is to lie at `target`. `target`'s directory is made where it is
    /// missing.
    ///
    /// # Errors
    /// The manifest makes no sense, or is for another processor than this host's; the disk.
    pub fn begin(target: &Path, text: &[u8]) -> Result<Self, BundleError> {
        let manifest = Manifest::parse_for_travel(text)?;
        if manifest.arch != host_arch() {
            return Err(BundleError::WrongArchitecture {
                what: format!("the bundle of Kubernetes {}", manifest.kubernetes),
                found: manifest.arch,
                wanted: host_arch().to_owned(),
            });
        }
        let (Some(parent), Some(name)) = (target.parent(), target.file_name()) else {
            return Err(BundleError::Argument {
                what: "the bundle directory",
                value: target.display().to_string(),
                advice: "use a path that ends in a directory name, for example /opt/khactl/bundles/v1.34.3",
            });
        };
        let digest = digest::of_bytes(text);
        let prefix = format!(".{}.", name.to_string_lossy());
        let own = format!("{prefix}{}.partial", &digest[..DIGEST_SHOWN]);
        make_directory(parent)?;
        for entry in fs::read_dir(parent).map_err(BundleError::file("read", parent))? {
            let entry = entry.map_err(BundleError::file("read", parent))?;
            let left = entry.file_name().to_string_lossy().into_owned();
            if left.starts_with(&prefix) && left.ends_with(".partial") && left != own {
                khactl_sys::tree::remove(&entry.path())
                    .map_err(BundleError::file("remove", &entry.path()))?;
            }
        }
        let directory = parent.join(own);
        make_directory(&directory)?;
        leave_room(&directory, &manifest)?;
        Ok(Self {
            target: target.to_owned(),
            directory,
            manifest,
            text: text.to_vec(),
            digest,
        })
    }

    /// What it will hold.
    pub fn manifest(&self) -> &Manifest {
        &self.manifest
    }

    /// SHA-256 of the manifest, and by it of everything.
    pub fn digest(&self) -> &str {
        &self.digest
    }

    /// Where a program's file belongs.
    pub fn path(&self, program: &str) -> PathBuf {
        self.directory.join(program)
    }

    /// A program's file, to write on at its end, and how many bytes of it are there.
    ///
    /// # Errors
    /// The disk.
    pub fn open(&self, program: &str) -> Result<(File, u64), BundleError> {
        let path = self.path(program);
        let file = OpenOptions::new()
            .append(true)
            .create(true)
            .mode(0o755)
            .open(&path)
            .map_err(BundleError::file("write", &path))?;
        let length = file
            .metadata()
            .map_err(BundleError::file("read", &path))?
            .len();
        Ok((file, length))
    }

    /// Compares a program's file with the manifest; what is wrong is thrown away.
    ///
    /// # Errors
    /// What differs.
    pub fn verify(&self, program: &str) -> Result<(), BundleError> {
        let Some(entry) = self.manifest.programs.get(program) else {
            return Err(BundleError::ProgramAbsent {
                place: "the manifest".to_owned(),
                program: program.to_owned(),
            });
        };
        let path = self.path(program);
        let verified = verify(program, &path, entry)
            .and_then(|()| elf::check(program, &path, &self.manifest.arch));
        if verified.is_err() {
            // It is made anew by whoever tries again; that it cannot be removed shows there.
            let _ = fs::remove_file(&path);
        }
        verified
    }

    /// Verifies everything, brings it onto the disk and puts it into its place. Nothing is replaced: of two at
    /// once the first one wins.
    ///
    /// # Errors
    /// A program differs; something else is in the place; the disk.
    pub fn commit(self) -> Result<(), BundleError> {
        for program in self.manifest.programs.keys() {
            self.verify(program)?;
            let path = self.path(program);
            fs::set_permissions(&path, Permissions::from_mode(0o755))
                .and_then(|()| File::open(&path))
                .and_then(|file| file.sync_all())
                .map_err(BundleError::file("write", &path))?;
        }
        let path = self.directory.join(MANIFEST);
        fs::write(&path, &self.text)
            .and_then(|()| fs::set_permissions(&path, Permissions::from_mode(0o644)))
            .and_then(|()| File::open(&path)?.sync_all())
            .map_err(BundleError::file("write", &path))?;
        // Of a run that was ended when it had just made it.
        fs::set_permissions(&self.directory, Permissions::from_mode(0o755))
            .map_err(BundleError::file("write", &self.directory))?;
        sync_directory(&self.directory)?;
        // A directory that somebody made and put nothing into is in nobody's use; any other one stays.
        let _ = fs::remove_dir(&self.target);
        let moved = renameat_with(
            CWD,
            &self.directory,
            CWD,
            &self.target,
            RenameFlags::NOREPLACE,
        );
        match moved {
            Ok(()) => {}
            Err(rustix::io::Errno::EXIST) => return Err(taken(&self.target)),
            Err(error) => return Err(BundleError::file("write", &self.target)(error.into())),
        }
        sync_directory(self.target.parent().unwrap_or(&self.target))
    }

    /// Puts everything into a bundle that is in the place already and lacks some of it. A program that runs keeps running.
    ///
    /// # Errors
    /// A program differs; the disk.
    pub(crate) fn mend(self) -> Result<(), BundleError> {
        for program in self.manifest.programs.keys() {
            let (from, to) = (self.path(program), self.target.join(program));
            fs::set_permissions(&from, Permissions::from_mode(0o755))
                .and_then(|()| File::open(&from)?.sync_all())
                .and_then(|()| fs::rename(&from, &to))
                .map_err(BundleError::file("write", &to))?;
        }
        sync_directory(&self.target)?;
        self.discard()
    }

    /// Gives it up and takes away what has come.
    ///
    /// # Errors
    /// The disk.
    pub fn discard(self) -> Result<(), BundleError> {
        khactl_sys::tree::remove(&self.directory)
            .map_err(BundleError::file("remove", &self.directory))
    }
}

/// Whether every program of the manifest lies in the directory as it should.
pub(crate) fn is_whole(directory: &Path, manifest: &Manifest) -> bool {
    let mut programs = manifest.programs.iter();
    programs.all(|(program, entry)| verify(program, &directory.join(program), entry).is_ok())
}

fn verify(program: &str, path: &Path, entry: &ProgramEntry) -> Result<(), BundleError> {
    let file = match File::open(path) {
        Ok(file) => file,
        Err(error) if error.kind() == io::ErrorKind::NotFound => {
            return Err(BundleError::ProgramAbsent {
                place: "the bundle".to_owned(),
                program: program.to_owned(),
            });
        }
        Err(error) => return Err(BundleError::file("read", path)(error)),
    };
    let size = file
        .metadata()
        .map_err(BundleError::file("read", path))?
        .len();
    let altered = |expected, found| BundleError::Altered {
        program: program.to_owned(),
        expected,
        found,
    };
    if size != entry.size {
        return Err(altered(
            format!("{} bytes", entry.size),
            format!("{size} bytes"),
        ));
    }
    let found = digest::of_reader(file).map_err(BundleError::file("read", path))?;
    if found != entry.sha256 {
        return Err(altered(
            format!("SHA-256 {}", entry.sha256),
            format!("SHA-256 {found}"),
        ));
    }
    Ok(())
}

/// Why nothing may be put at `directory`.
pub(crate) fn taken(directory: &Path) -> BundleError {
    let found = match fs::read(directory.join(MANIFEST)) {
        Ok(text) => digest::of_bytes(&text),
        Err(_) => "one without a manifest".to_owned(),
    };
    BundleError::NameTaken {
        directory: directory.to_owned(),
        found,
    }
}

/// Programs are run from it by users of their own: everybody may enter what is made, and nobody but root change it. A directory that is there
/// already stays as it is.
pub(crate) fn make_directory(path: &Path) -> Result<(), BundleError> {
    let make = |directory: &Path| match fs::create_dir(directory) {
        // The mode of a new directory is less the umask, which keeps everything of an agent to itself.
        Ok(()) => fs::set_permissions(directory, Permissions::from_mode(0o755)),
        Err(error) if error.kind() == io::ErrorKind::AlreadyExists => Ok(()),
        Err(error) => Err(error),
    };
    let mut missing: Vec<&Path> = path
        .ancestors()
        .take_while(|directory| !directory.as_os_str().is_empty() && !directory.exists())
        .collect();
    missing.reverse();
    missing
        .into_iter()
        .try_for_each(make)
        .map_err(BundleError::file("create", path))
}

/// Refuses what would fill the disk: etcd and khad's store may lie there too.
fn leave_room(directory: &Path, manifest: &Manifest) -> Result<(), BundleError> {
    let there =
        |program: &str| fs::metadata(directory.join(program)).map_or(0, |found| found.len());
    let programs = manifest.programs.iter();
    let lacks: u64 = programs
        .map(|(program, entry)| entry.size.saturating_sub(there(program)))
        .sum();
    let disk = rustix::fs::statvfs(directory)
        .map_err(|error| BundleError::file("check the free space in", directory)(error.into()))?;
    if disk.f_bavail.saturating_mul(disk.f_frsize) < lacks.saturating_add(SPARE_BYTES) {
        let full = io::ErrorKind::StorageFull.into();
        return Err(BundleError::file("store the binaries in", directory)(full));
    }
    Ok(())
}

fn sync_directory(path: &Path) -> Result<(), BundleError> {
    File::open(path)
        .and_then(|directory| directory.sync_all())
        .map_err(BundleError::file("write", path))
}
