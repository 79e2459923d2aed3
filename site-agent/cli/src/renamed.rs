//! The commands of earlier releases. They still work: each is rewritten to its present form.
//!
//! The table also becomes a section of docs/commands.md.

use std::ffi::{OsStr, OsString};

/// An old command and its present form. The first row that fits is taken.
///
/// A word in capitals stands for any word. An option in the old form must be there. All other
/// words of the command line follow the new form unchanged.
pub(crate) const RENAMED: &[(&str, &str)] = &[
    ("advise lease", "config advise"),
    ("attributes set SITE NAME VALUE", "sites set SITE --attribute NAME=VALUE"),
    ("attributes unset SITE NAME", "sites set SITE --unset NAME"),
    ("cib explain RESOURCE", "plan --explain RESOURCE"),
    ("cib graph", "cib show --graph"),
    ("cib patch apply CIB PATCH", "cib diff CIB --apply PATCH"),
    ("cib query XPATH", "cib show --xpath XPATH"),
    ("cib resources", "cib show --resources"),
    ("cib upgrade", "cib show --upgrade"),
    ("cluster cib", "cib show"),
    ("cluster devices", "nodes fence --test"),
    ("cluster down", "nodes confirm-off"),
    ("cluster fence", "nodes fence"),
    ("cluster fencings", "nodes fence --history"),
    ("cluster keygen --to FILE", "pki rotate --ring-key FILE"),
    ("cluster keygen", "pki rotate --ring-key /etc/tierce/site.key"),
    ("cluster maintenance STATE --resource NAME", "cluster set NAME --maintenance STATE"),
    ("cluster maintenance STATE", "cluster set --maintenance STATE"),
    ("cluster online", "nodes online"),
    ("cluster power-on", "nodes fence --power-on"),
    ("cluster remove", "nodes remove"),
    ("cluster standby", "nodes standby"),
    ("cluster status", "cluster"),
    ("cluster tie NAME --none", "cluster set NAME --no-ticket"),
    ("cluster tie", "cluster set"),
    ("config diff", "config show --diff"),
    ("config digest", "config show --digest"),
    ("config export booth", "config show --booth"),
    ("dns show", "dns"),
    ("dns test", "dns --test"),
    ("drill check --ticket TICKET", "drill run switch-over --check --ticket TICKET"),
    ("drill check", "drill run --check"),
    ("drill due DIR --run", "drill run --due --dir DIR"),
    ("drill due --run", "drill run --due"),
    ("drill due DIR", "drill --due --dir DIR"),
    ("drill due", "drill --due"),
    ("drill list DIR", "drill --dir DIR"),
    ("drill list", "drill"),
    ("drill schedule DIR", "drill --schedule --dir DIR"),
    ("drill schedule", "drill --schedule"),
    ("fence confirm", "sites confirm-off"),
    ("membership", "nodes"),
    ("pki init --tenant NAME", "init --tenant NAME"),
    ("pki invite --name NAME", "invite NAME"),
    ("pki issue --name NAME", "invite NAME"),
    ("pki join", "join"),
    ("pki list", "pki"),
    ("resource try", "cluster try"),
    ("route setup", "route --setup"),
    ("route show", "route"),
    ("route test", "route --test"),
    ("simulate", "plan --simulate"),
    ("sites declare SITE STATE", "sites set SITE --state STATE"),
    ("sites finish-upgrade", "sites set --upgraded"),
    ("sites list", "sites"),
    ("sites new-authority", "pki rotate --authority"),
    ("sites show NAME", "sites --name NAME"),
    ("tickets cancel-move", "tickets move --cancel"),
    ("tickets history", "tickets show --history"),
    ("tickets list", "tickets"),
    ("tickets plan --to SITE", "tickets move --plan --to SITE"),
    ("tickets plan", "tickets revoke --plan"),
    ("tickets remove", "tickets set --remove"),
    ("tickets take-back", "tickets revoke --expire"),
    ("trace dump", "trace --dump"),
    ("trace replay FILE", "trace --replay FILE"),
    ("trace show", "trace"),
    ("web", "top --web"),
];

/// The options that take a value and can stand among the words of an old command.
const WITH_VALUE: &str = "-o --output --socket --timeout --node-socket --ca --dir --kept --name \
    --node --note --observer --resource --role --store --ticket --to --address --ttl --member \
    --break --break-at --from --until --tenant";

/// A word of a command line, or an option with its value.
#[derive(Clone, Copy)]
struct Item<'a> {
    option: Option<&'a str>,
    value: Option<&'a OsStr>,
    /// The words as they were typed.
    typed: &'a [OsString],
}

fn items(mut words: &[OsString]) -> Vec<Item<'_>> {
    let (mut items, mut only_words) = (Vec::new(), false);
    while let Some(first) = words.first() {
        let text = first.to_str().filter(|w| !only_words && w.starts_with('-') && *w != "-");
        only_words |= text == Some("--");
        let (option, value, length) = match text.map(|text| (text, text.split_once('='))) {
            None => (None, Some(&**first), 1),
            Some((_, Some((option, value)))) => (Some(option), Some(OsStr::new(value)), 1),
            Some((option, None)) if WITH_VALUE.split(' ').any(|known| known == option) => {
                (Some(option), words.get(1).map(|value| &**value), words.len().min(2))
            }
            Some((option, None)) => (Some(option), None, 1),
        };
        let typed;
        (typed, words) = words.split_at(length);
        items.push(Item { option, value, typed });
    }
    items
}

fn is_placeholder(word: &OsStr) -> bool {
    word.as_encoded_bytes().iter().all(u8::is_ascii_uppercase)
}

/// The new form of `line`, if it has the form `old`.
fn rewritten(line: &[Item<'_>], old: &str, new: &str) -> Option<Vec<OsString>> {
    let old: Vec<OsString> = old.split(' ').map(OsString::from).collect();
    let (mut rest, mut bound) = (line.to_vec(), Vec::new());
    for (at, wanted) in items(&old).into_iter().enumerate() {
        let found = rest.remove(rest.iter().position(|item| item.option == wanted.option)?);
        // The groups had a singular, too.
        let is_singular = |word: &OsStr| {
            let plural = word.to_str().and_then(|word| word.strip_suffix('s'));
            at == 0 && plural.map(OsStr::new) == found.value
        };
        match wanted.value {
            Some(name) if is_placeholder(name) => bound.push((name, found.value?)),
            Some(word) if Some(word) != found.value && !is_singular(word) => return None,
            _ => {}
        }
    }
    let filled = |word: &str| {
        let value = |part| bound.iter().find(|(name, _)| *name == part).map(|(_, value)| *value);
        let parts: Vec<&OsStr> = word.split('=').map(|p| value(p).unwrap_or(p.as_ref())).collect();
        parts.join(OsStr::new("="))
    };
    let rest = rest.iter().flat_map(|item| item.typed).cloned();
    Some(new.split(' ').map(filled).chain(rest).collect())
}

/// The present form of a command line without the program's name, and the row that gave it.
pub(crate) fn present(words: &[OsString]) -> Option<(Vec<OsString>, (&'static str, &'static str))> {
    let line = items(words);
    RENAMED.iter().find_map(|&(old, new)| Some((rewritten(&line, old, new)?, (old, new))))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn now(line: &str) -> Option<String> {
        let words: Vec<OsString> = line.split(' ').map(OsString::from).collect();
        present(&words).map(|(words, _)| words.join(OsStr::new(" ")).into_string().unwrap())
    }

    #[test]
    fn options_may_stand_anywhere_in_an_old_command() {
        for (old, new) in [
            (
                "--socket web cluster -y down n2 --note x",
                "nodes confirm-off --socket web -y n2 --note x",
            ),
            ("ticket plan web --to=rome", "tickets move --plan --to rome web"),
            ("tickets plan web", "tickets revoke --plan web"),
            ("attributes set --ticket t rome a b=c", "sites set rome --attribute a=b=c --ticket t"),
            ("cluster maintenance --resource web on", "cluster set web --maintenance on"),
            ("drill due --kept k --run", "drill run --due --kept k"),
        ] {
            assert_eq!(now(old).as_deref(), Some(new), "{old}");
        }
    }

    #[test]
    fn no_page_and_no_message_names_an_old_command() {
        let mut grep = std::process::Command::new("git");
        grep.current_dir(env!("CARGO_MANIFEST_DIR")).args(["grep", "-nwF"]);
        for (old, _) in RENAMED {
            let words =
                old.split(' ').take_while(|w| !is_placeholder(w.as_ref()) && !w.starts_with('-'));
            grep.arg("-e").arg(format!("tierce {}", words.collect::<Vec<_>>().join(" ")));
        }
        let found = grep.args(["--", ":/", ":!src/renamed.rs"]).output().unwrap();
        assert_eq!(found.status.code(), Some(1), "{}", String::from_utf8_lossy(&found.stdout));
    }

    #[test]
    fn present_commands_are_left_alone() {
        for line in ["tickets show list", "lab exec paris tierce web", "dns web", "-o web status"] {
            assert_eq!(now(line), None, "{line}");
        }
        for (_, new) in RENAMED {
            assert_eq!(now(new), None, "{new}");
        }
    }
}
