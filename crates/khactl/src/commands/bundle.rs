//! `khactl bundle`: creates bundles and imports them into this host's store. It needs no agent.

mod bar;
mod images;
pub(super) mod versions;

use khactl_bundle::node::NodeOptions;
use khactl_bundle::{
    Access, BackoffPolicy, BundleError, BundleOptions, Contents, Imported, Source, Store, create,
    install,
};
use khactl_errors::chain;

use crate::cli::{BundleCommand, BundleCreateArgs, BundleImportArgs};
use crate::commands::new_spec::Bundle;
use crate::failure::{self, Failure};
use crate::output::{Output, table};
use bar::Bar;

pub(super) fn run(command: &BundleCommand, output: Output) -> Result<(), Failure> {
    match command {
        BundleCommand::Create(args) => make(args, output),
        BundleCommand::Import(args) => import(args, output),
        BundleCommand::Images { file } => images::run(file, output),
        BundleCommand::List { store } => {
            let found = Store::new(store)
                .list()
                .map_err(failed("list the bundles"))?;
            output.show(&found, || shown(&found))
        }
    }
}

fn make(args: &BundleCreateArgs, output: Output) -> Result<(), Failure> {
    let source = Source::of(args.from.as_deref());
    let kubernetes = versions::kubernetes(&args.kubernetes, &source)?;
    let mut described = format!("Kubernetes {kubernetes}");
    let contents = if args.nodes {
        Contents::Nodes(NodeOptions {
            containerd: args.containerd.clone(),
            runc: args.runc.clone(),
            cni_plugins: args.cni_plugins.clone(),
            images: args.images.clone(),
        })
    } else {
        let etcd = args
            .etcd
            .clone()
            .or_else(|| versions::etcd(&kubernetes, &source));
        let etcd = etcd.ok_or_else(|| {
            failure::usage(
                "--etcd is required, because the directory has no manifest with etcd's version",
            )
        })?;
        Contents::ControlPlane { etcd }
    };
    let options = BundleOptions {
        kubernetes,
        contents,
        arch: args.arch.clone(),
        access: Access::to(&source).map_err(failed("create a bundle"))?,
        source,
        out: args.out.clone(),
        backoff: BackoffPolicy::default(),
    };
    let mut bar = Bar::new(output);
    let made = create(&options, &mut |progress| bar.show(progress));
    drop(bar);
    if let Contents::ControlPlane { etcd } = &options.contents {
        described = format!("{described} and etcd {etcd}");
    }
    let made = made.map_err(failed("create a bundle"))?;
    output.show(&made, || {
        format!(
            "Created {} ({} MiB), digest {}\n\
             It contains {described}.\n\
             Import it on one host: khactl bundle import {} --digest {}",
            made.path.display(),
            made.size >> 20,
            made.digest,
            made.path.display(),
            made.digest
        )
    })
}

/// Where `init` and the lab download from.
pub(super) fn source(from: Option<&str>) -> Source {
    // Not clap's `env`: with that, a mirror in the environment would conflict with --file and --bundle.
    let mirror = std::env::var("KHACTL_MIRROR").ok();
    let mirror = mirror.as_deref().filter(|mirror| !mirror.is_empty());
    Source::of(from.or(mirror))
}

/// Downloads a bundle straight into its directory.
pub(super) fn download(
    bundle: &Bundle,
    arch: &str,
    from: Option<&str>,
    output: Output,
) -> Result<(), Failure> {
    let etcd = bundle.etcd.clone();
    let (action, contents) = if etcd.is_empty() {
        (
            "download the kubelet and the container runtime",
            Contents::Nodes(NodeOptions::default()),
        )
    } else {
        (
            "download Kubernetes and etcd",
            Contents::ControlPlane { etcd },
        )
    };
    let source = source(from);
    let upstream = source == Source::Upstream;
    let options = BundleOptions {
        kubernetes: bundle.kubernetes.clone(),
        contents,
        arch: arch.to_owned(),
        access: Access::to(&source).map_err(failed(action))?,
        source,
        out: bundle.path.clone(),
        backoff: BackoffPolicy::default(),
    };
    install_with_bar(&options, output).map_err(|error| {
        let advice = if upstream && matches!(error, BundleError::Download { .. }) {
            "rerun the command to resume; without Internet access, set KHACTL_MIRROR, or run `khactl bundle import` first".to_owned()
        } else {
            "fix the error above and rerun the command to resume".to_owned()
        };
        Failure {
            advice,
            ..failed(action)(error)
        }
    })
}

pub(super) fn install_with_bar(options: &BundleOptions, output: Output) -> Result<(), BundleError> {
    let mut bar = Bar::new(output);
    install(options, &mut |progress| bar.show(progress))
}

fn import(args: &BundleImportArgs, output: Output) -> Result<(), Failure> {
    let imported = Store::new(&args.store)
        .import(&args.file, args.name.as_deref(), args.digest.as_deref())
        .map_err(failed("import a bundle"))?;
    output.show(&imported, || {
        let how = if imported.already {
            "already imported"
        } else {
            "imported"
        };
        if imported.is_for_nodes() {
            return format!(
                "Node bundle of Kubernetes {}: {how}, digest {}\nIn the spec, under nodes: bundle: {}",
                imported.kubernetes,
                imported.digest,
                imported.path.display()
            );
        }
        format!(
            "Kubernetes {} and etcd {}: {how}, digest {}\nIn the spec: bundle: {}",
            imported.kubernetes,
            imported.etcd,
            imported.digest,
            imported.path.display()
        )
    })
}

fn shown(found: &[Imported]) -> String {
    let rows = found.iter().map(|bundle| {
        vec![
            bundle.path.display().to_string(),
            bundle.kubernetes.clone(),
            if bundle.is_for_nodes() {
                "(nodes)".to_owned()
            } else {
                bundle.etcd.clone()
            },
            bundle.arch.clone(),
            bundle.digest.clone(),
        ]
    });
    table(&["BUNDLE", "KUBERNETES", "ETCD", "ARCH", "DIGEST"], rows)
}

pub(super) fn failed(context: &'static str) -> impl FnOnce(BundleError) -> Failure {
    move |error| {
        Failure::new(
            error.code(),
            context,
            chain(&error),
            "fix the error above and rerun the command; no bundle was installed",
        )
    }
}
