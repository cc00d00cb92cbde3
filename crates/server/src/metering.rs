//! The metrics of the process, in the Prometheus text format.

use meridian_client::prometheus::Registry;
use metrics::Key;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

/// How often expired series are freed, so that they do not accumulate in a process that is never scraped.
const EXPIRY_INTERVAL: Duration = Duration::from_secs(5);

/// The page of `/metrics`.
#[derive(Clone)]
pub struct MetricsPage(Arc<Registry>);

impl MetricsPage {
    pub const CONTENT_TYPE: &'static str = "text/plain; version=0.0.4; charset=utf-8";

    /// Installs the recorder of this process, once; later calls share it.
    pub fn install() -> Self {
        static PAGE: OnceLock<MetricsPage> = OnceLock::new();
        let page = PAGE.get_or_init(|| {
            let registry = Arc::new(Registry::default());
            // Fails only where another recorder was installed first; then its metrics are shown
            // there and this page stays empty.
            let _ = metrics::set_global_recorder(Arc::clone(&registry));
            MetricsPage(registry)
        });
        page.clone()
    }

    /// From now on, a series ends when `has_subject` returns false for it. Requires a tokio runtime.
    pub fn retain(&self, has_subject: impl Fn(&Key) -> bool + Send + Sync + 'static) {
        let registry = Arc::clone(&self.0);
        registry.set_filter(Arc::new(has_subject));
        tokio::spawn(async move {
            loop {
                tokio::time::sleep(EXPIRY_INTERVAL).await;
                registry.expire();
            }
        });
    }

    pub fn render(&self) -> String {
        let dropped = meridian_client::stderr::dropped_lines();
        metrics::counter!("meridian_stderr_lines_dropped_total").absolute(dropped);
        metrics::counter!("meridian_panics_total").absolute(crate::panics::count());
        crate::process::record_usage();
        self.0.render()
    }
}
