//! Plans a rewind and its preview.
//!
//! Tested by `tests/console`.

use super::cluster::check_is_no_flag;
use super::plan::{Plan, Work};
use crate::parameters::link;
use crate::visit::{Refusal, Visit};

/// The fields of the form that are passed on as the options of the same names.
const OPTIONS: [&str; 4] = ["key-condition", "filter", "names", "values"];

pub fn preview(visit: &Visit) -> Result<Plan, Refusal> {
    // The result of the preview supplies the end of the period.
    let kept = visit.parameters.iter().filter(|(name, _)| !["csrf", "until"].contains(name));
    let review = Some(link("/review/rewind", &Vec::from_iter(kept)));
    let work = Work::Rewind { words: words(visit, "--dry-run")?, review };
    let title = format!("Preview a rewind of {}", visit.parameters.text("table"));
    Ok(Plan::new(title, "Nothing is changed.", work))
}

pub fn perform(visit: &Visit) -> Result<Plan, Refusal> {
    let table = visit.parameters.text("table");
    let work = Work::Rewind { words: words(visit, "--yes")?, review: None };
    let explanation = "The old states are written as new writes, which reach every region, index, stream and trigger.";
    Ok(Plan::new(format!("Rewind {table}"), explanation, work).confirmed_by(table))
}

fn words(visit: &Visit, mode: &str) -> Result<Vec<String>, Refusal> {
    let (form, region) = (&visit.parameters, visit.region("region")?);
    check_is_no_flag(form.text("table"), "table rewind")?;
    let to = form.get("to").ok_or_else(|| "Enter the time to rewind to.".to_owned())?;
    let mut words = ["table", "rewind", form.text("table")].map(str::to_owned).to_vec();
    words.push(format!("--to={}", in_utc(to)));
    words.extend(form.get("until").map(|time| format!("--until={}", in_utc(time))));
    words.extend(OPTIONS.iter().filter_map(|name| Some(format!("--{name}={}", form.get(name)?))));
    words.extend(form.get("overwrite").map(|_| "--overwrite".to_owned()));
    words.extend([mode, "--in", region].map(str::to_owned));
    Ok(words)
}

/// Browsers send no zone, and omit the seconds if they are zero.
fn in_utc(time: &str) -> String {
    let seconds = if time.matches(':').count() == 1 { ":00" } else { "" };
    format!("{}{seconds}Z", time.trim_end_matches('Z'))
}
