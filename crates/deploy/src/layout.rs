//! The reference layouts. Each is defined by its topology file in `deploy/layouts`.
//!
//! # Invariants
//!
//! - A layout's file lists one router for each data region, in the order of the regions.
//! - The nodes of a region have the same settings.
//!
//! Tested by `shipped_tests.rs`. `tests/deploy/helm/test_helm_layouts.py` compares the chart's values with the files.

use crate::report::Report;
use crate::topology::Topology;
use anyhow::{Context, bail};
use serde::{Deserialize, Serialize};
use std::fs::File;
use std::io::{ErrorKind, Write as _};
use std::path::Path;
use toml::Table;

#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Layout {
    /// Three regions of three nodes.
    ThreeRegions,
    /// Two regions of three nodes, and a witness at a third site.
    Witness,
    /// A primary region of three nodes, and a standby of one.
    Standby,
}

/// A region of a layout, without the addresses of its hosts.
#[derive(Debug, Clone)]
pub struct LayoutRegion {
    pub name: String,
    pub node_count: usize,
    /// The settings that the layout's file gives to the region's nodes.
    pub node_settings: Table,
    /// Those of the region's router. A witness has no router.
    pub router_settings: Option<Table>,
    pub is_witness: bool,
}

impl Layout {
    pub fn name(self) -> &'static str {
        match self {
            Layout::ThreeRegions => "three-regions",
            Layout::Witness => "witness",
            Layout::Standby => "standby",
        }
    }

    /// The text of the topology file.
    pub fn topology(self) -> &'static str {
        match self {
            Layout::ThreeRegions => include_str!("../../../deploy/layouts/three-regions.toml"),
            Layout::Witness => include_str!("../../../deploy/layouts/witness.toml"),
            Layout::Standby => include_str!("../../../deploy/layouts/standby.toml"),
        }
    }

    /// The regions, in the order of failover.
    pub fn regions(self) -> Vec<LayoutRegion> {
        let table = toml::from_str(self.topology()).expect("a test renders every layout");
        let topology = Topology::parse(table, &mut Report::default());
        let mut routers = topology.routers.into_iter();
        let mut regions = Vec::new();
        for region in topology.regions {
            let router = if region.is_witness { None } else { routers.next() };
            let node_settings = region.nodes.first().map(|node| node.host.settings.clone());
            regions.push(LayoutRegion {
                name: region.name,
                node_count: region.nodes.len(),
                node_settings: node_settings.unwrap_or_default(),
                router_settings: router.map(|router| router.host.settings),
                is_witness: region.is_witness,
            });
        }
        regions
    }

    /// Writes the topology to a new file.
    pub fn write(self, file: &Path) -> anyhow::Result<()> {
        let name = file.display();
        match File::create_new(file).and_then(|mut new| new.write_all(self.topology().as_bytes())) {
            Err(error) if error.kind() == ErrorKind::AlreadyExists => {
                bail!("{name} already exists, and was not changed; give the name of a new file")
            }
            result => result.with_context(|| format!("cannot write {name}")),
        }
    }
}
