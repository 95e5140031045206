//! Regular expressions from clients, at a bounded cost.

use regex_automata::dfa::{Automaton, StartKind, dense};
use regex_automata::nfa::thompson::{self, WhichCaptures};
use regex_automata::{Anchored, Input, MatchKind};
use regex_syntax::ast::{self, Ast, Flag};
use regex_syntax::hir::translate::TranslatorBuilder;
use regex_syntax::hir::{Hir, Look};

const TEXT_BYTES_MAX: usize = 1 << 10;
/// The memory for each step of the compilation. It also limits their time.
const STEP_BYTES_MAX: usize = 128 << 10;
const COMPILED_BYTES_MAX: usize = 1 << 20;

/// A pattern that must match a whole name. A comparison takes one step for each byte of the name.
///
/// Classes and the flag `i` know only ASCII, and `.` is one byte. The case folding of Unicode
/// classes could take seconds.
#[derive(Debug)]
pub(crate) struct Pattern(dense::DFA<Vec<u32>>);

impl Pattern {
    /// `None` if the text is invalid, or exceeds a limit.
    pub(crate) fn new(text: &str) -> Option<Self> {
        let text = &escape_quotes(Some(text).filter(|text| text.len() <= TEXT_BYTES_MAX)?);
        let parsed = ast::parse::Parser::new().parse(text).ok()?;
        ast::visit(&parsed, RejectUnicodeFlag).ok()?;
        let mut translator = TranslatorBuilder::new().unicode(false).utf8(false).build();
        let inner = translator.translate(text, &parsed).ok()?;
        let whole = Hir::concat(vec![inner, Hir::look(Look::End)]);
        let config = thompson::Config::new()
            .utf8(false)
            .which_captures(WhichCaptures::None)
            .nfa_size_limit(Some(STEP_BYTES_MAX));
        let nfa = thompson::Compiler::new().configure(config).build_from_hir(&whole).ok()?;
        let config = dense::Config::new()
            .start_kind(StartKind::Anchored)
            .match_kind(MatchKind::All)
            .determinize_size_limit(Some(STEP_BYTES_MAX))
            .dfa_size_limit(Some(COMPILED_BYTES_MAX));
        dense::Builder::new().configure(config).build_from_nfa(&nfa).ok().map(Self)
    }

    pub(crate) fn is_match(&self, name: &str) -> bool {
        let found = self.0.try_search_fwd(&Input::new(name).anchored(Anchored::Yes));
        found.expect("only Unicode word boundaries make a search fail").is_some()
    }
}

/// In RE2, text between `\Q` and `\E` is literal. Java's `Pattern.quote` returns this form.
fn escape_quotes(mut rest: &str) -> String {
    let mut text = String::new();
    while let Some((before, after)) = rest.split_once('\\') {
        text.push_str(before);
        if let Some(quoted) = after.strip_prefix('Q') {
            let (literal, later) = quoted.split_once(r"\E").unwrap_or((quoted, ""));
            regex_syntax::escape_into(literal, &mut text);
            rest = later;
        } else {
            let (escaped, later) = after.split_at(after.chars().next().map_or(0, char::len_utf8));
            text.extend(["\\", escaped]);
            rest = later;
        }
    }
    text + rest
}

/// Kafka's RE2/J does not have the flag `u` either.
struct RejectUnicodeFlag;

impl ast::Visitor for RejectUnicodeFlag {
    type Output = ();
    type Err = ();

    fn finish(self) -> Result<(), ()> {
        Ok(())
    }

    fn visit_pre(&mut self, node: &Ast) -> Result<(), ()> {
        let flags = match node {
            Ast::Flags(set) => Some(&set.flags),
            Ast::Group(group) => group.flags(),
            _ => None,
        };
        flags.and_then(|flags| flags.flag_state(Flag::Unicode)).map_or(Ok(()), |_| Err(()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn is_match(pattern: &str, name: &str) -> bool {
        Pattern::new(pattern).unwrap().is_match(name)
    }

    #[test]
    fn patterns_match_the_whole_name() {
        assert!(is_match("billing-.*", "billing-ü"));
        assert!(is_match("ü|a|ab", "ab") && is_match("ü|a|ab", "ü"));
        assert!(is_match("(?i)BILLING-1", "billing-1"));
        assert!(is_match(r"^\w+\b-\d+$", "billing-1"));
        assert!(!is_match("billing", "billing-1") && !is_match("1", "billing-1"));
        assert!(Pattern::new("(").is_none() && Pattern::new("a)|(b").is_none());
    }

    #[test]
    fn quoted_text_is_literal() {
        assert!(is_match(r"\Qa.b\E-\d", "a.b-1") && !is_match(r"\Qa.b\E-\d", "axb-1"));
        assert!(is_match(r"a\Q(", "a(") && is_match(r"\\Q.", r"\Qx"));
        assert!(Pattern::new("a\\").is_none());
    }

    #[test]
    fn long_patterns_are_accepted() {
        let id = "123e4567-e89b-12d3-a456-426614174000";
        assert!(is_match("[0-9a-f]{8}(-[0-9a-f]{4}){3}-[0-9a-f]{12}", id));
        assert!(is_match(&"a".repeat(TEXT_BYTES_MAX), &"a".repeat(TEXT_BYTES_MAX)));
        assert!(Pattern::new(&"a".repeat(TEXT_BYTES_MAX + 1)).is_none());
    }

    /// Without the limits, other users could wait for seconds.
    #[test]
    fn expensive_patterns_are_rejected() {
        let all = r"[\x00-\x{10ffff}]";
        for text in ["[ab]*a[ab]{900}c", r"(?iu)[\D]", r"(?iu:[\D])", all, "((a{99}){99}){99}"] {
            assert!(Pattern::new(text).is_none(), "{text}");
        }
    }
}
