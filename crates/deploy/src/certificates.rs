//! The cluster's CA and the certificates of its hosts.
//!
//! A certificate file begins with a line that lists the names it was issued for, which PEM parsers
//! skip (RFC 7468, section 5.2). The line is replaced together with the certificate, so an
//! interrupted run cannot separate them.
//!
//! Tested by `tests.rs`.

use crate::directory::{Directory, Files, host_file};
use crate::report::Report;
use crate::secrets::{CA_KEY, LoadedSecret, Secrets};
use crate::settings::{CA_CERTIFICATE, Kind, Process};
use crate::topology::Topology;
use meridian_client::tls::{Authority, ClusterName, Holder, Tls, TlsFiles};
use std::collections::BTreeSet;
use std::time::{Duration, SystemTime};

const AUTHORITY_DAYS: u32 = 3650;
const CERTIFICATE_DAYS: u32 = 365;
const DAY: Duration = Duration::from_secs(24 * 3600);
/// A certificate is renewed this long before it expires, which is earlier than the alert `MeridianCertificateExpires`
/// (three weeks).
const RENEWAL_DAYS: u32 = 30;

/// Loads or creates the CA. Returns `None` after reporting an error.
pub fn load_or_create_authority(
    name: &ClusterName,
    secrets: &mut Secrets,
    report: &mut Report,
) -> Option<Authority> {
    let found = [CA_CERTIFICATE, CA_KEY].map(|file| secrets.load(file, report));
    let result = match found {
        [LoadedSecret::Stored(certificate), LoadedSecret::Stored(key)] => {
            read_authority(name, TlsFiles { certificate, key, authority: None }, report)
        }
        [LoadedSecret::Unusable, _] | [_, LoadedSecret::Unusable] => return None,
        [LoadedSecret::Stored(_), _] | [_, LoadedSecret::Stored(_)]
            if !secrets.previous.is_creating_authority =>
        {
            Err(format!(
                "only one of {CA_CERTIFICATE} and {CA_KEY} is in secrets/; add the missing file"
            ))
        }
        _ => Authority::create(name, AUTHORITY_DAYS).map(|(authority, issued)| {
            secrets.create(CA_CERTIFICATE, issued.certificate);
            secrets.create(CA_KEY, issued.key);
            authority
        }),
    };
    result.map_err(|text| report.error("the CA", text)).ok()
}

fn read_authority(
    name: &ClusterName,
    files: TlsFiles,
    report: &mut Report,
) -> Result<Authority, String> {
    let authority = Authority::read(&files.certificate, &files.key)?;
    if authority.cluster() != name {
        let file = files.certificate.display();
        let cluster = authority.cluster();
        return Err(format!(
            "{file} belongs to the cluster \"{cluster}\", but `name` is \"{name}\""
        ));
    }
    let validity = Tls::read(files).map_err(|problem| problem.text)?.validity();
    if validity.left(SystemTime::now()) < DAY * CERTIFICATE_DAYS {
        report.warn(format!(
            "the CA expires on {}; replace it as docs/reference/topology.md describes",
            validity.last_day()
        ));
    }
    Ok(authority)
}

pub struct Issuer<'a> {
    pub authority: Authority,
    pub topology: &'a Topology,
    pub directory: &'a Directory,
    pub renews_all: bool,
}

impl Issuer<'_> {
    /// Adds the certificate and key of a process to `files`: the current ones if they are still valid for the process,
    /// or else new ones.
    pub fn add(&self, process: &Process, files: &mut Files) -> anyhow::Result<()> {
        let paths = process.certificate_files().map(|name| host_file(&process.host.address, name));
        let holder = Holder { cluster: self.authority.cluster().clone(), part: process.part() };
        let names = self.names(process);
        let heading = format!("Names: {}\n", names.join(", "));
        let contents = match self.current(&paths, &holder, &heading) {
            Some(current) if !self.renews_all => current,
            _ => {
                let issued = self.authority.issue(&holder, &names, CERTIFICATE_DAYS);
                let issued = issued.map_err(anyhow::Error::msg)?;
                [heading + &issued.certificate, issued.key].map(String::into_bytes)
            }
        };
        files.extend(paths.into_iter().zip(contents));
        Ok(())
    }

    fn names(&self, process: &Process) -> Vec<String> {
        let mut names = BTreeSet::from([process.host.address.to_string()]);
        if let Kind::Router(_) = process.kind {
            names.extend(self.topology.router_names.iter().map(ToString::to_string));
            names.extend(["localhost", "127.0.0.1", "::1"].map(str::to_owned));
        }
        names.into_iter().collect()
    }

    fn current(&self, paths: &[String; 2], holder: &Holder, heading: &str) -> Option<[Vec<u8>; 2]> {
        let [certificate, key] = paths.each_ref().map(|path| self.directory.path(path));
        let contents = [std::fs::read(&certificate).ok()?, std::fs::read(&key).ok()?];
        let authority = Some(self.directory.path(&format!("secrets/{CA_CERTIFICATE}")));
        let tls = Tls::read(TlsFiles { certificate, key, authority }).ok()?;
        let is_valid = contents[0].starts_with(heading.as_bytes())
            && tls.between_nodes().ok()? == *holder
            && tls.validity().left(SystemTime::now()) > DAY * RENEWAL_DAYS;
        is_valid.then_some(contents)
    }
}
