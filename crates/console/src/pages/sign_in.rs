//! The sign-in page.

use super::layout::head;
use super::widgets::{self, hidden_field};
use maud::{DOCTYPE, Html, html};

pub fn page(csrf_token: &str, has_token: bool, error: Option<&str>) -> Html {
    html! {
        (DOCTYPE)
        html lang="en" {
            (head("Sign in"))
            body { main.narrow {
                h1.brand { img src="/icon.svg" alt="" width="28" height="28"; "Sign in to Meridian" }
                @if let Some(error) = error { (widgets::error(error)) }
                form.card.stack method="post" action="/sign-in" {
                    (hidden_field(&[("csrf", csrf_token)]))
                    label { "Access key id" input name="key_id" required autofocus autocomplete="username" spellcheck="false"; }
                    label { "Secret access key" input name="secret" type="password" required autocomplete="current-password"; }
                    label { "Session token, for a temporary key" input name="session_token" type="password" autocomplete="off"; }
                    button.primary { "Sign in" }
                }
                p.dim {
                    "You have the same permissions as the access key."
                    @if has_token { " If you started the console, you can instead open the single-use URL that it printed." }
                }
            } }
        }
    }
}
