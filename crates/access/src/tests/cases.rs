//! The cases of `cases/`: policies, requests, verdicts.
//!
//! A file has groups, each with its title behind `==`. Then come the policies of the users
//! (`identity`) and that of the resource (`resource`), as JSON in lines that begin with a space,
//! and users with tags, or with permission for `everything`. The other lines are the cases: a
//! verdict, a user, an action, a resource, and condition keys. Resources are of `us-west-2`; keys
//! without a service are DynamoDB's.

use std::path::Path;

use super::*;
use crate::DenialReason;

const FEWEST: usize = 150;

#[derive(Default)]
struct Group {
    title: String,
    identity: Vec<String>,
    resource: Option<String>,
    users: BTreeMap<String, Option<Vec<(String, String)>>>,
    cases: Vec<String>,
}

fn groups(text: &str) -> Vec<Group> {
    let mut groups: Vec<Group> = Vec::new();
    let mut of_resource = false;
    for line in text.lines().filter(|line| !line.is_empty() && !line.starts_with('#')) {
        if let Some(title) = line.strip_prefix("== ") {
            groups.push(Group { title: title.to_owned(), ..Group::default() });
            continue;
        }
        let group = groups.last_mut().expect("a title comes first");
        match line.split(' ').next().unwrap_or_default() {
            "identity" => {
                of_resource = false;
                group.identity.push(String::new());
            }
            "resource" => {
                of_resource = true;
                group.resource = Some(String::new());
            }
            "" if of_resource => *group.resource.as_mut().unwrap() += line,
            "" => *group.identity.last_mut().unwrap() += line,
            "user" => {
                let mut words = line.split(' ').skip(1);
                let name = words.next().unwrap().to_owned();
                let tags = words.map(|word| {
                    word.split_once('=').map(|(key, value)| (key.to_owned(), value.to_owned()))
                });
                group.users.insert(name, tags.collect());
            }
            _ => group.cases.push(line.to_owned()),
        }
    }
    groups
}

impl Group {
    fn identity(&self, name: &str) -> Identity {
        let policies =
            self.identity.iter().map(|text| Arc::new(Policy::of_identity(text).unwrap()));
        match self.users.get(name) {
            Some(None) => Identity { user: user(name, &[]), policies: None },
            known => {
                let tags: Vec<(&str, &str)> = known
                    .into_iter()
                    .flatten()
                    .flatten()
                    .map(|(key, value)| (key.as_str(), value.as_str()))
                    .collect();
                Identity { user: user(name, &tags), policies: Some(policies.collect()) }
            }
        }
    }

    fn verdict(&self, case: &str) -> (String, &'static str) {
        let mut words = case.split_whitespace();
        let mut next = || words.next().unwrap_or_else(|| panic!("{case}: a word is missing"));
        let wanted = next();
        let name = next();
        let action = next();
        let resource = next();
        let resource = match resource {
            "*" => resource.to_owned(),
            arn if arn.starts_with("arn:") => resource.to_owned(),
            short => format!("arn:aws:dynamodb:us-west-2:{ACCOUNT}:{short}"),
        };
        let mut context = Context::default();
        for word in words {
            let (key, value) = word.split_once('=').unwrap();
            let key = if key.contains(':') { key.to_owned() } else { format!("dynamodb:{key}") };
            let key = Key::parse(&key).unwrap_or_else(|| panic!("{key} is no condition key"));
            let values = [context.get(&key), &[value.to_owned()]].concat();
            context.set(key, values);
        }
        let of_resource = self.resource.as_ref().map(|text| Policy::of_resource(text).unwrap());

        let found = match decide(
            &self.identity(name),
            action,
            resource.as_str(),
            &context,
            of_resource.as_ref(),
        ) {
            Ok(()) => "allowed",
            Err(refusal) => match refusal.why {
                DenialReason::NotAllowed(_) => "refused",
                DenialReason::DeniedToIdentity => "denied",
                DenialReason::DeniedByResource => "denied-by-resource",
            },
        };
        (wanted.to_owned(), found)
    }
}

#[test]
fn every_case_has_its_verdict() {
    let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("cases");
    let mut count = 0;
    let mut wrong = String::new();
    for file in std::fs::read_dir(folder).unwrap() {
        let path = file.unwrap().path();
        for group in groups(&std::fs::read_to_string(&path).unwrap()) {
            assert!(!group.cases.is_empty(), "{} has no case", group.title);
            for case in &group.cases {
                let (wanted, found) = group.verdict(case);
                count += 1;
                if wanted != found {
                    wrong += &format!("{}, {}: {case}: {found}\n", path.display(), group.title);
                }
            }
        }
    }
    assert!(wrong.is_empty(), "{wrong}");
    assert!(count >= FEWEST, "{count} cases");
}
