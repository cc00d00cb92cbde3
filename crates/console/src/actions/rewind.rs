//! Plans a rewind and its preview.
//!
//! Tested by `tests/console`.

use super::cluster::reject_flag_like_name;
use super::plan::{Plan, Work};
use crate::parameters::link;
use crate::visit::{PageRequest, Refusal};
use meridian_drill::cli::times::parse_time_ms;

/// The fields of the form that are passed on as the options of the same names.
const OPTIONS: [&str; 4] = ["key-condition", "filter", "names", "values"];

pub fn preview(visit: &PageRequest) -> Result<Plan, Refusal> {
    // The result of the preview supplies the period.
    let fields =
        visit.parameters.iter().filter(|(name, _)| !["csrf", "to", "until"].contains(name));
    let review = Some(link("/review/rewind", &Vec::from_iter(fields)));
    let work = Work::Rewind { words: rewind_arguments(visit, "--dry-run")?, review };
    let title = format!("Preview a rewind of {}", visit.parameters.text("table"));
    Ok(Plan::new(title, "Nothing is changed.", work))
}

pub fn perform(visit: &PageRequest) -> Result<Plan, Refusal> {
    let table = visit.parameters.text("table");
    let work = Work::Rewind { words: rewind_arguments(visit, "--yes")?, review: None };
    let explanation = "The old states are written as new writes, which reach every region, index, stream and trigger.";
    Ok(Plan::new(format!("Rewind {table}"), explanation, work).confirmed_by(table))
}

fn rewind_arguments(visit: &PageRequest, mode: &str) -> Result<Vec<String>, Refusal> {
    let form = &visit.parameters;
    let region = visit.region("region")?;
    reject_flag_like_name(form.text("table"), "table rewind")?;
    let to = form.get("to").ok_or_else(|| "Enter the time to rewind to.".to_owned())?;
    let mut words = ["table", "rewind", form.text("table")].map(str::to_owned).to_vec();
    words.push(format!("--to={}", complete_utc_time(to)));
    words.extend(form.get("until").map(|time| format!("--until={}", complete_utc_time(time))));
    words.extend(OPTIONS.iter().filter_map(|name| Some(format!("--{name}={}", form.get(name)?))));
    words.extend(form.get("overwrite").map(|_| "--overwrite".to_owned()));
    words.extend([mode, "--in", region].map(str::to_owned));
    Ok(words)
}

/// Adds the zone to a time from a browser, which sends none. Any other form of a time stays as it is.
fn complete_utc_time(time: &str) -> String {
    let with_zone = format!("{time}Z");
    if parse_time_ms(&with_zone).is_ok() { with_zone } else { time.to_owned() }
}
