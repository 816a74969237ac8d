//! Starts another etcd version on a copy of this host's running member, so that it replays the same log as it would in an upgrade.

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::chown;
use std::path::{Path, PathBuf};

use khactl_agent_state::agent::Agent;
use khactl_agent_state::cluster::Cluster;
use khactl_agent_state::error::{AgentError, host_error};
use khactl_agent_state::etcd_client;
use khactl_host::files::Owner;
use khactl_model::spec::ValidSpec;

use super::{MEMBER, create_dir, files_in, save_snapshot, size};
use crate::private_etcd::DATA;
use crate::rebuild::{EtcdTools, SNAPSHOT};
use crate::work::{WorkDir, require_space};
use crate::{blocking, io_error};

const CONTEXT: &str = "try etcd on a copy of its data";
/// The hash that etcd appends to a snapshot.
const HASH_BYTES: u64 = 32;
/// The write-ahead log files that the copy's etcd allocates.
const WAL_BYTES: u64 = 128 << 20;

/// `spec` names the bundle to try.
///
/// # Errors
/// The copy does not fit on the disk, or etcd does not serve it.
pub async fn start_on_copy(
    agent: &Agent,
    cluster: &Cluster,
    spec: &ValidSpec,
) -> Result<(), AgentError> {
    let (work, bytes) = (WorkDir::new(&agent.config)?, size(&agent.config));
    require_space(CONTEXT, &work.path(""), bytes + WAL_BYTES)?;
    let tools = EtcdTools::find(spec, &agent.digests).await?;
    let own = etcd_client::own(cluster, CONTEXT, etcd_client::TIMEOUT)?;
    let member = agent.config.data("etcd").join(MEMBER);
    let failed = |error| io_error(CONTEXT, &member, &error);

    // The database must not be older than the newest Raft snapshot, nor newer than the log. Its file changes during a copy, so it
    // comes from etcd.
    let snapshots = files_in(&member.join("snap"), "snap").map_err(failed)?;
    let snapshot = own
        .snapshot()
        .await
        .map_err(|error| host_error(CONTEXT, &error))?;
    save_snapshot(snapshot, &work, tools.user).await?;
    let (from, database, user) = (member.clone(), work.path(SNAPSHOT), tools.user);
    let data = work.create_dir("copy", user)?.join(DATA);
    let assembled = blocking(move || assemble(&from, &snapshots, &database, &data, user));
    assembled.await.map_err(failed)?;
    tools
        .start(&work, "copy", bytes, "", &["--force-new-cluster"])
        .await?
        .stop()
        .await;
    Ok(())
}

fn assemble(
    member: &Path,
    snapshots: &[PathBuf],
    database: &Path,
    data: &Path,
    user: Owner,
) -> io::Result<()> {
    let copy = data.join(MEMBER);
    for directory in [data, &copy, &copy.join("snap"), &copy.join("wal")] {
        create_dir(directory, user)?;
    }
    let file = File::options().write(true).open(database)?;
    file.set_len(file.metadata()?.len().saturating_sub(HASH_BYTES))?;
    fs::rename(database, copy.join("snap/db"))?;
    for path in snapshots
        .iter()
        .chain(&files_in(&member.join("wal"), "wal")?)
    {
        let to = copy.join(path.strip_prefix(member).unwrap_or(path));
        match fs::copy(path, &to) {
            // etcd purges the files that it no longer needs.
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            copied => copied.and_then(|_| chown(&to, Some(user.uid), Some(user.gid)))?,
        }
    }
    Ok(())
}
