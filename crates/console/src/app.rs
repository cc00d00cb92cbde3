//! The state that all requests share.

use crate::access::sessions::Sessions;
use crate::jobs::Jobs;
use crate::monitor::Monitor;
use crate::options::Options;
use crate::scenarios::{self, Scenario};
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;

pub struct App {
    pub options: Options,
    pub address: SocketAddr,
    /// This binary, which performs admin commands and drills.
    pub program: PathBuf,
    pub sessions: Sessions,
    pub monitor: Arc<Monitor>,
    pub jobs: Jobs,
    pub scenarios: Vec<Scenario>,
}

impl App {
    pub fn new(options: Options, address: SocketAddr) -> anyhow::Result<App> {
        let sessions = Sessions::new(&options, address.ip().is_loopback())?;
        let monitor = Monitor::new(options.source.clone(), sessions.owner())?;
        Ok(App {
            address,
            program: std::env::current_exe()?,
            sessions,
            monitor: Arc::new(monitor),
            jobs: Jobs::default(),
            scenarios: scenarios::load_installed(options.scenarios.as_deref())?,
            options,
        })
    }

    pub fn scheme(&self) -> &'static str {
        if self.options.tls.is_some() { "https" } else { "http" }
    }
}
