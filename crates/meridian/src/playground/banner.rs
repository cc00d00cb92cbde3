//! What a playground prints when it is ready.

use super::shape::loopback_address;
use super::supervisor::Supervisor;
use crate::output::shell_word;
use crate::selection;
use meridian_client::cluster_file::Cluster;
use meridian_drill::cluster::process::CLUSTER_VARIABLE;
use meridian_drill::workload::sample;
use std::path::Path;

pub(super) struct Banner<'a> {
    pub cluster: &'a Cluster,
    pub supervisor: &'a Supervisor,
    pub folder: &'a Path,
    pub console_url: Option<&'a str>,
    pub authority: Option<&'a Path>,
    /// Whether clients need real access keys.
    pub is_protected: bool,
    pub has_sample: bool,
}

impl Banner<'_> {
    /// Scripts read the first two lines.
    pub(super) fn text(&self) -> String {
        let mut lines = vec![format!("router  {}", self.cluster.router)];
        lines.extend(self.console_url.map(|url| format!("console {url}")));
        if self.has_sample {
            lines.push(format!("sample  the table {}, with light traffic", sample::TABLE));
        }
        lines.push(String::new());
        let names = self.cluster.regions.iter().map(|region| region.name.len());
        let width = names.max().unwrap_or_default();
        lines.extend(self.cluster.nodes().map(|(region, node)| {
            format!("{region:width$}  node {:<3} {}  admin {}", node.id, node.endpoint, node.admin)
        }));
        let shape = self.supervisor.shape();
        let url = |port: u16| self.supervisor.url(loopback_address(port));
        lines.extend(shape.regional_routers().map(|router| {
            format!(
                "{:width$}  router   {}  admin {}",
                router.region,
                url(router.client),
                url(router.admin)
            )
        }));
        if let Some(layout) = shape.layout {
            lines.push(format!(
                "\nThis is the layout {}. A region's router stops when all of its nodes have ended.\n\
                 {} is a load balancer, which uses the first router that is ready.",
                layout.name(),
                self.cluster.router
            ));
        }
        lines.push("\nFor the AWS CLI, SDKs and scripts:".to_owned());
        lines.extend(self.variables().iter().map(|variables| format!("  export {variables}")));
        lines.push(format!(
            "\n{}\nCtrl-C stops the playground.",
            selection::first_command(self.folder)
        ));
        lines.join("\n")
    }

    fn variables(&self) -> Vec<String> {
        let word = |path: &Path| shell_word(&path.to_string_lossy());
        let region = self.cluster.regions.first().map_or("", |region| region.name.as_str());
        let mut lines = vec![
            format!("AWS_ENDPOINT_URL_DYNAMODB={}", self.cluster.router),
            format!("AWS_REGION={region} AWS_DEFAULT_REGION={region}"),
        ];
        if !self.is_protected {
            lines.push("AWS_ACCESS_KEY_ID=local AWS_SECRET_ACCESS_KEY=local".to_owned());
        }
        lines.extend(self.authority.map(|file| format!("AWS_CA_BUNDLE={}", word(file))));
        lines.push(format!("{CLUSTER_VARIABLE}={}", word(self.folder)));
        lines
    }
}
