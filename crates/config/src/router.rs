//! The configuration of a router (`router.toml`).

use super::field::{Field, FieldDoc, Validator, doc};
use super::tls::{self, RawTls, TlsConfig};
use super::{Address, ConfigError, ConfigErrors, LogFormat, Overrides, TraceConfig};
use meridian_client::Secret;
use meridian_client::tls::{Holder, Part, Role};
use serde::Deserialize;
use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::time::Duration;

const LEAVE_AFTER_MS_DEFAULT: u64 = 1_000;

/// The settings of `router.toml`.
pub const ROUTER_FIELDS: &[FieldDoc] = &[
    doc("listen", "an `ip:port`", "", "Listen address of the DynamoDB API."),
    doc(
        "listen_regional",
        "an `ip:port` other than `listen` and `listen_admin`",
        "none",
        "Second listen address of the DynamoDB API, which routes each request to the region that it is signed for and never fails over. Terraform needs it for global tables.",
    ),
    doc(
        "listen_admin",
        "an `ip:port`",
        "",
        "Listen address of `/health`, `/metrics` and `/admin/router`.",
    ),
    doc(
        "regions",
        "an array of tables with `name`, `endpoints` and `admin_endpoints` (arrays of `host:port`)",
        "",
        "Regions in order of preference, each with its nodes.",
    ),
    doc(
        "preferred",
        "the name of one of `regions`",
        "the first region",
        "The region that receives the traffic while it is healthy.",
    ),
    doc(
        "probe_interval_ms",
        "an integer from 10 to 10000",
        "`100`",
        "Interval between health probes.",
    ),
    doc(
        "leave_after_ms",
        "an integer from 100 to 600000",
        "`1000`",
        "The router fails over when all nodes in the region have failed their probes for this long. On a path that loses packets, it waits longer, up to 10 s.",
    ),
    doc(
        "leave_refused_after_ms",
        "an integer from 0 to 600000",
        "`100`; `0` if `leave_after_ms` is above 1000",
        "The router fails over when all nodes in a crashed region have refused connections for this long. `0` disables this. A graceful shutdown does not count as a crash.",
    ),
    doc(
        "leave_degraded",
        "`true` or `false`",
        "`false`",
        "The router fails over from a region whose nodes report it as degraded, if another region qualifies. Otherwise it only reports the region.",
    ),
    doc(
        "follow_routers",
        "`true` or `false`",
        "`false`",
        "The router publishes its failovers and follows those of the routers with the same region order, so that they all write to one region.",
    ),
    doc(
        "request_timeout_ms",
        "an integer from 10 to 600000",
        "`5000`",
        "Request timeout. A request that times out has an unknown outcome.",
    ),
    doc(
        "latency_ms",
        "an integer from 0 to 10000",
        "`0`",
        "For tests: round-trip time added to regions other than the preferred one, half in each direction.",
    ),
    doc(
        "state_file",
        "a path",
        "none",
        "File that persists the abandoned regions, the notices and each region's tables across restarts.",
    ),
    doc(
        "cluster_secret_file",
        "a path to a file of one line, 16 bytes or more, or two lines [during a rotation](security.md#change-a-secret)",
        "none",
        "Secret for admin calls to and from the router. Required unless all addresses are loopback addresses.",
    ),
    super::tracing_export::ENDPOINT,
    super::tracing_export::ONE_IN,
    doc("log_format", "`\"text\"` or `\"json\"`", "`\"text\"`", "Format of the log on stderr."),
    doc("log_level", "a level or filter such as `info`", "`\"info\"`", "Log filter."),
    tls::MODE,
    tls::CLIENTS,
    tls::ADMIN,
    tls::NODES,
    tls::CERTIFICATE_FILE,
    tls::KEY_FILE,
    tls::AUTHORITY_FILE,
];

/// `router.toml` before validation.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
struct RawRouterConfig {
    listen: Field<String>,
    listen_regional: Field<String>,
    listen_admin: Field<String>,
    regions: Field<Vec<RawRegion>>,
    preferred: Field<String>,
    probe_interval_ms: Field<u64>,
    leave_after_ms: Field<u64>,
    leave_refused_after_ms: Field<u64>,
    leave_degraded: Field<bool>,
    follow_routers: Field<bool>,
    request_timeout_ms: Field<u64>,
    latency_ms: Field<u64>,
    state_file: Field<PathBuf>,
    cluster_secret_file: Field<PathBuf>,
    trace_endpoint: Field<String>,
    trace_sample_one_in: Field<u64>,
    log_format: Field<String>,
    log_level: Field<String>,
    tls: Field<RawTls>,
    #[serde(flatten)]
    unknown: BTreeMap<String, toml::Value>,
}

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
struct RawRegion {
    name: String,
    endpoints: Vec<String>,
    admin_endpoints: Vec<String>,
}

/// A region as a router knows it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RouterRegion {
    pub name: String,
    /// Client addresses of its nodes.
    pub endpoints: Vec<Address>,
    /// Admin addresses of its nodes.
    pub admin_endpoints: Vec<Address>,
}

/// A router's validated configuration.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RouterConfig {
    pub listen: SocketAddr,
    /// The listener that routes by the signed region, if there is one.
    pub listen_regional: Option<SocketAddr>,
    pub listen_admin: SocketAddr,
    /// Regions in order of preference, the preferred one first.
    pub regions: Vec<RouterRegion>,
    /// Time between probes of a node.
    pub probe_interval: Duration,
    /// How long all nodes of a region must fail their probes before the router fails over.
    pub leave_after: Duration,
    /// How long all nodes of a crashed region must refuse connections before the router fails over; `None` disables
    /// this.
    pub leave_refused_after: Option<Duration>,
    /// Whether the router fails over from a degraded region.
    pub leave_degraded: bool,
    /// Whether failovers are published to, and taken from, the routers with the same region order.
    pub follow_routers: bool,
    pub request_timeout: Duration,
    /// The round-trip time that is injected for regions other than the preferred one.
    pub latency: Duration,
    /// The file that persists the abandoned regions.
    pub state_file: Option<PathBuf>,
    /// The file of the cluster secret.
    pub cluster_secret_file: Option<PathBuf>,
    pub cluster_secret: Option<Secret>,
    pub traces: Option<TraceConfig>,
    pub log_format: LogFormat,
    pub log_level: String,
    pub tls: TlsConfig,
}

impl RouterConfig {
    /// The default of `leave_refused_after`.
    pub const LEAVE_REFUSED_AFTER: Duration = Duration::from_millis(100);

    /// `leave_refused_after` as it is written in the file.
    pub fn leave_refused_after_ms(&self) -> u64 {
        self.leave_refused_after.map_or(0, |time| time.as_millis() as u64)
    }

    /// Reads a file, applies `overrides`, and validates the result.
    pub fn load(path: &Path, overrides: &Overrides) -> Result<Self, ConfigError> {
        let table = super::read_table(path, overrides)?;
        Self::from_table(table)
            .map_err(|errors| ConfigError::Invalid { path: path.display().to_string(), errors })
    }

    /// Validates the contents of a file.
    pub fn from_table(table: toml::Table) -> Result<Self, ConfigErrors> {
        validate(super::raw(table)?)
    }

    /// Renders TOML that parses to the same configuration. It does not include the contents of secret files.
    pub fn to_toml(&self) -> String {
        let quoted: fn(&str) -> String = |s| toml::Value::String(s.to_owned()).to_string();
        let path = |p: &Path| quoted(&p.display().to_string());
        let list =
            |a: &[Address]| a.iter().map(|a| quoted(a.as_str())).collect::<Vec<_>>().join(", ");
        let format = match self.log_format {
            LogFormat::Text => "text",
            LogFormat::Json => "json",
        };
        let mut lines = vec![
            format!("listen = \"{}\"", self.listen),
            format!("listen_admin = \"{}\"", self.listen_admin),
            format!("probe_interval_ms = {}", self.probe_interval.as_millis()),
            format!("leave_after_ms = {}", self.leave_after.as_millis()),
            format!("leave_refused_after_ms = {}", self.leave_refused_after_ms()),
            format!("leave_degraded = {}", self.leave_degraded),
            format!("follow_routers = {}", self.follow_routers),
            format!("request_timeout_ms = {}", self.request_timeout.as_millis()),
            format!("latency_ms = {}", self.latency.as_millis()),
            format!("log_format = \"{format}\""),
            format!("log_level = {}", quoted(&self.log_level)),
        ];
        lines
            .extend(self.listen_regional.map(|address| format!("listen_regional = \"{address}\"")));
        lines.extend(self.state_file.iter().map(|f| format!("state_file = {}", path(f))));
        lines.extend(self.traces.iter().flat_map(TraceConfig::to_lines));
        let secret = self.cluster_secret_file.iter();
        lines.extend(secret.map(|f| format!("cluster_secret_file = {}", path(f))));
        for region in &self.regions {
            lines.push("\n[[regions]]".to_owned());
            lines.push(format!("name = {}", quoted(&region.name)));
            lines.push(format!("endpoints = [{}]", list(&region.endpoints)));
            lines.push(format!("admin_endpoints = [{}]", list(&region.admin_endpoints)));
        }
        lines.extend(self.tls.lines("nodes", quoted));
        lines.push(String::new());
        lines.join("\n")
    }

    /// Logs a warning for each insecure setting.
    pub fn warn_about_insecure_settings(&self) {
        let mut listeners = vec![("listen", self.listen, self.tls.clients)];
        listeners.extend(
            self.listen_regional.map(|address| ("listen_regional", address, self.tls.clients)),
        );
        listeners.push(("listen_admin", self.listen_admin, self.tls.admin));
        self.tls.warn(&listeners);
    }

    /// The configuration for a person to read, `<hidden>` in place of the secret.
    pub fn to_display_text(&self) -> String {
        let secret = self.cluster_secret.as_ref().map(|s| format!("# cluster_secret = {s:?}\n"));
        self.to_toml() + &secret.unwrap_or_default()
    }
}

fn validate(raw: RawRouterConfig) -> Result<RouterConfig, ConfigErrors> {
    let mut validator = Validator::new(ROUTER_FIELDS);
    validator.reject_unknown(raw.unknown.keys());
    let listen = socket(&mut validator, "listen", raw.listen);
    let listen_admin = socket(&mut validator, "listen_admin", raw.listen_admin);
    let listen_regional: Option<SocketAddr> =
        validator.parsed("listen_regional", raw.listen_regional);
    let is_taken = |address: &SocketAddr| {
        address.port() != 0 && [listen, listen_admin].contains(&Some(*address))
    };
    if let Some(taken) = listen_regional.filter(is_taken) {
        validator.reject("listen_regional", &format!("\"{taken}\""));
    }
    let mut regions = regions(&mut validator, raw.regions);
    if let Some(preferred) = validator.optional("preferred", raw.preferred) {
        match regions.iter().position(|region| region.name == preferred) {
            Some(index) => regions[..=index].rotate_right(1),
            None => validator.reject("preferred", &format!("\"{preferred}\"")),
        }
    }
    let probe_ms = validator.or_default("probe_interval_ms", raw.probe_interval_ms, 100);
    let leave_ms =
        validator.or_default("leave_after_ms", raw.leave_after_ms, LEAVE_AFTER_MS_DEFAULT);
    let leave_refused_after =
        leave_refused_after(&mut validator, raw.leave_refused_after_ms, leave_ms);
    let leave_degraded = validator.or_default("leave_degraded", raw.leave_degraded, false);
    let follow_routers = validator.or_default("follow_routers", raw.follow_routers, false);
    let timeout_ms = validator.or_default("request_timeout_ms", raw.request_timeout_ms, 5_000);
    let latency_ms = validator.or_default("latency_ms", raw.latency_ms, 0);
    validator.check_range("probe_interval_ms", probe_ms, 10..=10_000);
    validator.check_range("leave_after_ms", leave_ms, 100..=600_000);
    validator.check_range("request_timeout_ms", timeout_ms, 10..=600_000);
    validator.check_range("latency_ms", latency_ms, 0..=10_000);
    let state_file = validator.optional("state_file", raw.state_file);
    let log_format = match raw.log_format {
        Field::Absent => Some(LogFormat::Text),
        given => validator.parsed("log_format", given),
    };
    let log_level = super::log_level(&mut validator, raw.log_level);
    let traces = TraceConfig::read(&mut validator, raw.trace_endpoint, raw.trace_sample_one_in);
    let addresses = regions.iter().flat_map(|it| it.endpoints.iter().chain(&it.admin_endpoints));
    let exposed = [listen, listen_regional, listen_admin].into_iter().flatten();
    let exposed = exposed.filter(|l| !l.ip().is_loopback()).map(|l| l.to_string());
    let remote = addresses.filter(|a| !a.is_loopback()).map(Address::to_string);
    let exposed: Vec<String> = exposed.chain(remote).collect();
    let (cluster_secret_file, cluster_secret) =
        super::secret(&mut validator, raw.cluster_secret_file, &exposed);
    let tls = tls::tls(&mut validator, raw.tls, &tls::NODES, |holder: &Holder| match holder.part {
        Part::Role(Role::Router) => Ok(()),
        Part::Role(_) | Part::Node(_) => Err(format!(
            "is for {holder}, but nodes require one with the role `router`: `meridian cert client router`"
        )),
    });
    let complete = listen.zip(listen_admin).zip(log_format);
    let config = complete.map(|((listen, listen_admin), log_format)| RouterConfig {
        listen,
        listen_regional,
        listen_admin,
        regions,
        probe_interval: Duration::from_millis(probe_ms),
        leave_after: Duration::from_millis(leave_ms),
        leave_refused_after,
        leave_degraded,
        follow_routers,
        request_timeout: Duration::from_millis(timeout_ms),
        latency: Duration::from_millis(latency_ms),
        state_file,
        cluster_secret_file,
        cluster_secret,
        traces,
        log_format,
        log_level,
        tls,
    });
    validator.finish(config)
}

/// Reads `leave_refused_after_ms`. It is disabled by default if `leave_after_ms` has been raised, because the operator
/// then wants the router to tolerate short outages.
fn leave_refused_after(
    validator: &mut Validator,
    field: Field<u64>,
    leave_ms: u64,
) -> Option<Duration> {
    let Some(ms) = validator.optional("leave_refused_after_ms", field) else {
        return (leave_ms <= LEAVE_AFTER_MS_DEFAULT).then_some(RouterConfig::LEAVE_REFUSED_AFTER);
    };
    validator.check_range("leave_refused_after_ms", ms, 0..=600_000);
    (ms > 0).then(|| Duration::from_millis(ms))
}

fn socket(validator: &mut Validator, name: &str, field: Field<String>) -> Option<SocketAddr> {
    let text = validator.required(name, field);
    if text.is_empty() { None } else { validator.parse(name, &text) }
}

fn regions(validator: &mut Validator, field: Field<Vec<RawRegion>>) -> Vec<RouterRegion> {
    let raw = validator.required("regions", field);
    if raw.is_empty() && validator.has_no_error("regions") {
        validator.problem("regions", "must name at least one region");
    }
    let mut names = BTreeSet::new();
    let mut regions = Vec::with_capacity(raw.len());
    for region in raw {
        if !names.insert(region.name.clone()) {
            validator.problem("regions", format!("names \"{}\" twice", region.name));
        }
        let endpoints: Vec<Address> =
            region.endpoints.iter().filter_map(|a| validator.parse("regions", a)).collect();
        let admin_endpoints: Vec<Address> =
            region.admin_endpoints.iter().filter_map(|a| validator.parse("regions", a)).collect();
        if endpoints.is_empty() {
            validator
                .problem("regions", format!("\"{}\" needs at least one endpoint", region.name));
        }
        regions.push(RouterRegion { name: region.name, endpoints, admin_endpoints });
    }
    regions
}
