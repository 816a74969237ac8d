//! The directory or bucket that the command line names, and how to reach it.

use std::env;
use std::fmt::Write as _;
use std::path::Path;

use khactl_backup::{Directory, S3, S3Credentials, S3Options, Target};
use khactl_errors::codes;
use khactl_proto::v1::S3Access;

use super::failed;
use crate::cli::S3Args;
use crate::commands::input;
use crate::failure::{self, Failure};

const VARIABLES: [&str; 3] = [
    "AWS_ACCESS_KEY_ID",
    "AWS_SECRET_ACCESS_KEY",
    "AWS_SESSION_TOKEN",
];

/// Whether the source is in S3. Other URLs are refused.
pub(super) fn is_s3(source: &str) -> Result<bool, Failure> {
    match source.split_once("://") {
        Some(("s3", _)) => Ok(true),
        Some(_) => Err(failure::usage(
            "a source is a path or s3://BUCKET/PREFIX; pass a service's URL with --s3-endpoint",
        )),
        None => Ok(false),
    }
}

/// The S3 options with their files read, and with credentials from the environment unless an option provides them.
pub(super) fn s3_access(args: &S3Args) -> Result<S3Access, Failure> {
    let read = |path: Option<&Path>| path.map_or(Ok(String::new()), input::text);
    let mut credentials = read(args.credentials.as_deref())?;
    if args.credentials.is_none() && !args.instance_credentials {
        for name in VARIABLES {
            if let Some(value) = env::var(name).ok().filter(|value| !value.is_empty()) {
                // Writing into a string does not fail.
                let _ = writeln!(credentials, "{name}={value}");
            }
        }
    }
    Ok(S3Access {
        endpoint: args.endpoint.clone().unwrap_or_default(),
        region: args.region.clone().unwrap_or_default(),
        virtual_hosted: args.virtual_hosted,
        ca_pem: read(args.ca_file.as_deref())?,
        credentials,
        instance_credentials: args.instance_credentials,
    })
}

/// Opens a directory or a bucket.
pub(super) fn open(source: &str, args: &S3Args) -> Result<Box<dyn Target>, Failure> {
    if !is_s3(source)? {
        let path = input::absolute(Path::new(source))?;
        return Ok(Box::new(Directory::new(path)));
    }
    let context = format!("open {source}");
    let access = s3_access(args)?;
    let credentials = if access.instance_credentials {
        S3Credentials::Instance
    } else if access.credentials.is_empty() {
        return Err(Failure::new(
            codes::SOURCE_CREDENTIALS_MISSING,
            context,
            "there are no S3 credentials",
            "pass --s3-credentials or --s3-instance-credentials, or set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY",
        ));
    } else {
        S3Credentials::parse(&access.credentials).map_err(failed(&context))?
    };
    let options = S3Options {
        url: source.to_owned(),
        endpoint: args.endpoint.clone(),
        region: args.region.clone(),
        virtual_hosted: access.virtual_hosted,
        ca_pem: Some(access.ca_pem).filter(|pem| !pem.is_empty()),
        credentials,
    };
    Ok(Box::new(S3::new(&options).map_err(failed(&context))?))
}

/// The IDs of the clusters that have backups on a target, or only `wanted`.
pub(super) async fn clusters(
    target: &dyn Target,
    wanted: Option<&str>,
) -> khactl_backup::Result<Vec<String>> {
    match wanted {
        Some(id) => Ok(vec![id.to_owned()]),
        None => target.clusters().await,
    }
}
