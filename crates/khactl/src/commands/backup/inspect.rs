//! `khactl backup show` and `verify`. Decrypted data stays in memory.

use std::collections::BTreeSet;
use std::fs::File;
use std::io;
use std::path::Path;

use futures::{StreamExt, stream};
use indicatif::{HumanBytes, ProgressBar, ProgressFinish};
use khactl_backup::{
    Catalog, Chain, Error, Keys, Manifest, Opened, Point, Target, key_file, open_segment,
    read_archive, require_signer,
};
use khactl_errors::{chain, codes};
use khactl_model::state::ClusterState;
use serde::Serialize;

use super::{failed, source};
use crate::cli::BackupReadArgs;
use crate::commands::input;
use crate::failure::Failure;
use crate::output::{Output, table, warn};
use crate::progress::bytes_bar;
use crate::timestamp;

const DOWNLOADS: usize = 8;

#[derive(Serialize)]
struct Archive {
    #[serde(flatten)]
    manifest: Manifest,
    /// The directories of the node bundles that its spec names.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    node_bundles: BTreeSet<String>,
}

#[derive(Serialize)]
struct Verified {
    #[serde(flatten)]
    archive: Archive,
    signer_checked: bool,
    segments: usize,
    restorable_revision: i64,
    restorable_until_ms: i64,
}

pub(super) async fn show(args: &BackupReadArgs, output: Output) -> Result<(), Failure> {
    let reader = Reader::new(args, output)?;
    let (archive, _) = reader.open(Catalog::choose_restorable).await?;
    output.show(&archive, || {
        let files = archive.manifest.files.iter();
        let rows = files.map(|(name, file)| vec![name.clone(), HumanBytes(file.size).to_string()]);
        format!("{}\n\n{}", origin(&archive), table(&["FILE", "SIZE"], rows))
    })
}

pub(super) async fn verify(args: &BackupReadArgs, output: Output) -> Result<(), Failure> {
    let reader = Reader::new(args, output)?;
    let (archive, stored) = reader.open(|catalog| catalog.choose(Point::Latest)).await?;
    let mut segments = Vec::new();
    if let Some((target, chain)) = stored {
        reader
            .verify_segments(&*target, &chain, &archive.manifest)
            .await?;
        segments = chain.segments;
    }
    let signer_checked = !reader.signers().is_empty();
    if !signer_checked {
        warn(
            "the signer was not checked, and anyone can encrypt an archive to a recipient: pass --signer",
        );
    }
    let full = &archive.manifest.description;
    let (revisions, times) = (
        segments.iter().map(|s| s.last),
        segments.iter().map(|s| s.to_ms),
    );
    let verified = Verified {
        signer_checked,
        segments: segments.len(),
        restorable_revision: revisions.fold(full.revision, i64::max),
        restorable_until_ms: times.fold(full.created_at_ms, i64::max),
        archive,
    };
    output.show(&verified, || {
        format!(
            "{}\n\nThe archive and {} are intact. They restore up to {} (revision {}).",
            origin(&verified.archive),
            khactl_errors::counted(verified.segments, "segment", "segments"),
            timestamp::show(verified.restorable_until_ms),
            verified.restorable_revision
        )
    })
}

fn node_bundles(opened: &Opened) -> Option<BTreeSet<String>> {
    let mut snapshot: serde_json::Value =
        serde_json::from_slice(opened.entries.get("state.json")?).ok()?;
    let state: ClusterState = serde_json::from_value(snapshot.get_mut("state")?.take()).ok()?;
    let spec = state.readable_spec()?;
    Some(spec.nodes.as_ref()?.bundles().map(str::to_owned).collect())
}

fn origin(archive: &Archive) -> String {
    let manifest = &archive.manifest;
    let nodes = archive
        .node_bundles
        .iter()
        .map(|directory| format!("\nnodes     need the node bundle {directory}"));
    let full = &manifest.description;
    format!(
        "cluster   {} ({})\ncreated   {} on {}, revision {}\nversions  Kubernetes {}, etcd {}, khactl {}\nbundle    {}{}\nsigner    {}",
        full.cluster_name,
        full.cluster_id,
        timestamp::show(full.created_at_ms),
        full.host,
        full.revision,
        full.kubernetes,
        full.etcd,
        full.khactl,
        full.bundle_digest,
        nodes.collect::<Vec<_>>().concat(),
        manifest.signer
    )
}

/// The target that an archive was found on, and the archive's chain.
type Stored = (Box<dyn Target>, Chain);

struct Reader<'a> {
    args: &'a BackupReadArgs,
    keys: Keys,
    context: String,
    live: bool,
}

impl<'a> Reader<'a> {
    fn new(args: &'a BackupReadArgs, output: Output) -> Result<Self, Failure> {
        let context = format!("read {}", args.source);
        let keys = match &args.key {
            Some(file) => Keys::parse(&input::text(file)?).map_err(failed(&context))?,
            None => key_file::find(None, Path::new(&args.source)),
        };
        Ok(Self {
            args,
            keys,
            context,
            live: output.is_live(),
        })
    }

    /// The fingerprints of which one must have signed the backup; empty if none is known.
    fn signers(&self) -> &[String] {
        match &self.args.signer {
            Some(signer) => std::slice::from_ref(signer),
            None => self.keys.signers(),
        }
    }

    /// Verifies the source if it is an archive, or else the archive of the chain that `choose` selects.
    async fn open(
        &self,
        choose: impl FnOnce(&Catalog) -> khactl_backup::Result<Chain>,
    ) -> Result<(Archive, Option<Stored>), Failure> {
        let (args, failed) = (self.args, failed(&self.context));
        let path = Path::new(&args.source);
        if !source::is_s3(&args.source)? && !path.is_dir() {
            return Ok((self.read_file(path)?, None));
        }
        let target = source::open(&args.source, &args.s3)?;
        let ids = source::clusters(&*target, args.cluster.as_deref()).await;
        let id = match <[String; 1]>::try_from(ids.map_err(&failed)?) {
            Ok([id]) => id,
            Err(ids) if ids.is_empty() => return Err(failed(Error::NoBackup)),
            Err(ids) => return Err(failed(Error::SeveralClusters { ids })),
        };
        let mut catalog = Catalog::read(&*target, &id).await.map_err(&failed)?;
        let directory = tempfile::tempdir()
            .map_err(|cause| failed(Error::io("cannot create a temporary directory", cause)))?;
        let scratch = directory.path().join("archive");
        let download = Some((&*scratch, u64::MAX));
        let checked = catalog.check_lineage(&*target, &id, (&self.keys, &[]), &[], download);
        if let Some(warning) = checked.await.warning() {
            warn(&warning);
        }
        let catalog = catalog.history(args.history.as_deref()).map_err(&failed)?;
        let chain = choose(&catalog).map_err(&failed)?;
        let object = chain.full.path(&id);
        let archive = match target.local_path(&object) {
            Some(file) => self.read_file(&file)?,
            None => {
                self.download(&*target, &object, chain.size, &scratch)
                    .await?
            }
        };
        if archive.manifest.description.cluster_id != id {
            return Err(failed(Error::Altered {
                object,
                cause: "its content does not match its name".into(),
            }));
        }
        chain.check_archive(&archive.manifest).map_err(&failed)?;
        Ok((archive, Some((target, chain))))
    }

    async fn download(
        &self,
        target: &dyn Target,
        object: &str,
        size: u64,
        file: &Path,
    ) -> Result<Archive, Failure> {
        let bar = self.bar("download", size);
        let copied = target
            .get(object, file, &|done| bar.set_position(done))
            .await;
        bar.finish_and_clear();
        copied.map_err(failed(&self.context))?;
        self.read_file(file)
    }

    fn read_file(&self, path: &Path) -> Result<Archive, Failure> {
        let file = File::open(path).map_err(|error| input::unreadable(path, chain(&error)))?;
        let size = file.metadata().map_or(0, |metadata| metadata.len());
        let archive = self.bar("archive", size).wrap_read(file);
        let opened = read_archive(archive, &self.keys, None, &mut io::sink(), u64::MAX)
            .map_err(failed(&self.context))?;
        require_signer("the archive", &opened.manifest.signer, self.signers())
            .map_err(failed(&self.context))?;
        let found = &opened.manifest.description.cluster_id;
        match &self.args.cluster {
            Some(wanted) if wanted != found => Err(Failure::new(
                codes::ARCHIVE_CLUSTER_MISMATCH,
                &self.context,
                format!("it is a backup of the cluster {found}, not of {wanted}"),
                "check the archive's name and --cluster",
            )),
            _ => Ok(Archive {
                node_bundles: node_bundles(&opened).unwrap_or_default(),
                manifest: opened.manifest,
            }),
        }
    }

    async fn verify_segments(
        &self,
        target: &dyn Target,
        chain: &Chain,
        manifest: &Manifest,
    ) -> Result<(), Failure> {
        let id = &manifest.description.cluster_id;
        let mut downloads = stream::iter(&chain.segments)
            .map(|name| async move { (name, target.read(&name.path(id)).await) })
            .buffered(DOWNLOADS);
        while let Some((name, bytes)) = downloads.next().await {
            let context = format!("verify the segment {}", name.file_name());
            bytes
                .and_then(|bytes| open_segment(chain, *name, &bytes, manifest, &self.keys))
                .map_err(failed(&context))?;
        }
        Ok(())
    }

    fn bar(&self, label: &str, size: u64) -> ProgressBar {
        if !self.live {
            return ProgressBar::hidden();
        }
        let bar = bytes_bar(label).with_finish(ProgressFinish::AndClear);
        bar.set_length(size);
        bar
    }
}
