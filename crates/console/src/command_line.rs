//! The command lines that are equivalent to the console's actions, quoted for a POSIX shell.

use meridian_client::dynamo::Operation;
use serde_json::Value;

/// A longer parameter is shown as a file name, because it would be unreadable and could exceed the kernel's limit.
const ARGUMENT_BYTES_MAX: usize = 16 << 10;

pub fn join(words: &[impl AsRef<str>]) -> String {
    words.iter().map(|word| quote(word.as_ref())).collect::<Vec<_>>().join(" ")
}

fn quote(word: &str) -> String {
    let is_plain = |c: char| c.is_ascii_alphanumeric() || "_-./:=,@+".contains(c);
    if !word.is_empty() && word.chars().all(is_plain) {
        return word.to_owned();
    }
    if !word.contains(char::is_control) {
        return format!("'{}'", word.replace('\'', r"'\''"));
    }
    // A terminal would interpret a pasted control character.
    let escape = |c: char| match c {
        '\'' | '\\' => format!("\\{c}"),
        c if c.is_control() => c.to_string().bytes().map(|byte| format!("\\x{byte:02x}")).collect(),
        c => c.to_string(),
    };
    format!("$'{}'", word.chars().map(escape).collect::<String>())
}

/// The AWS CLI's form of a request.
pub fn aws_cli_command(
    operation: Operation,
    request: &Value,
    endpoint: &str,
    region: &str,
) -> String {
    let mut words = vec!["aws".to_owned(), "dynamodb".to_owned(), kebab_case(operation.name())];
    for (name, value) in request.as_object().into_iter().flatten() {
        let name = kebab_case(name);
        let text = value.as_str().map_or_else(|| value.to_string(), str::to_owned);
        match value {
            Value::Bool(true) => words.push(format!("--{name}")),
            Value::Bool(false) => words.push(format!("--no-{name}")),
            _ if text.len() > ARGUMENT_BYTES_MAX => {
                words.extend([format!("--{name}"), format!("file://{name}.json")]);
            }
            _ if text.starts_with('-') => words.push(format!("--{name}={text}")),
            _ => words.extend([format!("--{name}"), text]),
        }
    }
    words.extend(["--endpoint-url", endpoint, "--region", region].map(str::to_owned));
    join(&words)
}

fn kebab_case(name: &str) -> String {
    let mut result = String::new();
    for c in name.chars() {
        if c.is_ascii_uppercase() && !result.is_empty() {
            result.push('-');
        }
        result.push(c.to_ascii_lowercase());
    }
    result
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn a_shell_reads_back_every_word() {
        let words = ["", "a b", "it's", "$(id) `id` \\ \"", "~", "😀", "a\n'\\\u{1b}[0m\u{85}f"];
        let script = format!("printf '%s\\0' {}", join(&words));
        assert!(!script.contains(char::is_control));
        let output = std::process::Command::new("bash").args(["-c", &script]).output().unwrap();
        assert_eq!(String::from_utf8(output.stdout).unwrap(), words.join("\0") + "\0");
    }

    #[test]
    fn a_request_becomes_flags() {
        let request =
            json!({"TableName": "-t", "Key": {"id": {"S": "o'k"}}, "ConsistentRead": true});
        assert_eq!(
            aws_cli_command(Operation::GetItem, &request, "http://db:8000", "eu"),
            r#"aws dynamodb get-item --table-name=-t --key '{"id":{"S":"o'\''k"}}' --consistent-read --endpoint-url http://db:8000 --region eu"#
        );
    }
}
