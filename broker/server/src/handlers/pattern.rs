//! Regular expressions from clients, at a bounded cost.
//!
//! A pattern compiles to an NFA whose size is linear in the pattern, with counted repetitions
//! written out. A full DFA can be exponentially larger, so the matcher computes only the states that
//! the names reach, and keeps them in a cache of fixed size.

mod re2;

use std::time::Duration;

use regex_automata::hybrid::dfa::{Cache, DFA};
use regex_automata::hybrid::{CacheError, LazyStateID};
use regex_automata::nfa::thompson::{self, WhichCaptures};
use regex_automata::{Anchored, Input, MatchKind};
use regex_syntax::ast::{self, Ast, Flag};
use regex_syntax::hir::translate::TranslatorBuilder;
use regex_syntax::hir::{Hir, Look};
use varve_coordinator::groups::TEXT_BYTES_MAX;
use varve_runtime::fair_semaphore::Permit;
use varve_runtime::{clock, spawn};

use crate::broker::Broker;
use crate::handlers::RequestContext;

/// About four states for each byte of the longest text.
const NFA_BYTES_MAX: usize = 4 << 20;
const CACHE_BYTES_MAX: usize = 16 << 20;
/// The time to compute states for all names of one request. Kafka has no limit.
const WORK_MAX: Duration = Duration::from_secs(2);
/// A state of the largest NFA takes about this long. If it takes longer, the thread was paused.
const STATE_WORK_MAX: Duration = Duration::from_millis(2);

/// The right to match one pattern. A broker matches one at a time, and users take turns.
pub(crate) struct PatternTurn {
    _permit: Permit,
}

impl PatternTurn {
    /// Collect the names after this call, so that waiting requests hold no memory for them.
    pub(crate) async fn wait(broker: &Broker, context: &RequestContext) -> Self {
        Self { _permit: broker.patterns.acquire(&context.gate.caller.owner()).await }
    }

    /// Like [`Self::wait`], for work that can be left for later. `None` while the user has another
    /// pattern in the queue.
    pub(crate) fn unless_busy(
        broker: &Broker,
        context: &RequestContext,
    ) -> Option<impl Future<Output = Self> + Send + use<>> {
        let permit = broker.patterns.acquire_if_idle(&context.gate.caller.owner())?;
        Some(async { Self { _permit: permit.await } })
    }

    /// Returns the items whose whole name matches. `None` if the text is invalid, or exceeds a limit.
    ///
    /// The cost of a match reveals something about a name, so pass only what the client may see.
    pub(crate) fn select<T: Send + 'static>(
        self,
        text: String,
        items: Vec<T>,
        name: fn(&T) -> &str,
    ) -> impl Future<Output = Option<Vec<T>>> + Send + 'static {
        spawn::blocking(move || {
            // The turn lasts as long as the work, even if the client disconnects.
            let _turn = self;
            let mut pattern = Pattern::new(&text)?;
            let mut selected = Vec::new();
            for item in items {
                if pattern.matches(name(&item))? {
                    selected.push(item);
                }
            }
            Some(selected)
        })
    }
}

/// A pattern that must match a whole name.
///
/// Classes and the flag `i` know only ASCII, and `.` is one byte. The case folding of Unicode
/// classes could take seconds.
struct Pattern {
    dfa: DFA,
    cache: Cache,
    work_left: Duration,
}

impl Pattern {
    /// `None` if the text is invalid, or exceeds a limit.
    fn new(text: &str) -> Option<Self> {
        // librdkafka joins all patterns of a consumer. The only limit of Kafka is the same: the text
        // must fit the key of a record.
        let text = &re2::translate(Some(text).filter(|text| text.len() <= TEXT_BYTES_MAX)?)?;
        let parsed = ast::parse::Parser::new().parse(text).ok()?;
        ast::visit(&parsed, RejectUnicodeFlag).ok()?;
        let mut translator = TranslatorBuilder::new().unicode(false).utf8(false).build();
        let inner = translator.translate(text, &parsed).ok()?;
        let whole = Hir::concat(vec![inner, Hir::look(Look::End)]);
        let config = thompson::Config::new()
            .utf8(false)
            .which_captures(WhichCaptures::None)
            .nfa_size_limit(Some(NFA_BYTES_MAX));
        let nfa = thompson::Compiler::new().configure(config).build_from_hir(&whole).ok()?;
        let config = DFA::config().match_kind(MatchKind::All).cache_capacity(CACHE_BYTES_MAX);
        let dfa = DFA::builder().configure(config).build_from_nfa(nfa).ok()?;
        Some(Self { cache: dfa.create_cache(), dfa, work_left: WORK_MAX })
    }

    /// `None` if the pattern has used up [`WORK_MAX`]. The searches of the library have no such limit.
    fn matches(&mut self, name: &str) -> Option<bool> {
        let input = Input::new(name).anchored(Anchored::Yes);
        let mut state = self.dfa.start_state_forward(&mut self.cache, &input).ok()?;
        for byte in name.bytes() {
            // No state matches before the end of the name, so only the dead one has a tag.
            if state.is_tagged() {
                return Some(false);
            }
            state = match self.dfa.next_state_untagged(&self.cache, state, byte) {
                cached if !cached.is_unknown() => cached,
                _ => self.compute(|dfa, cache| dfa.next_state(cache, state, byte))?,
            };
        }
        Some(self.compute(|dfa, cache| dfa.next_eoi_state(cache, state))?.is_match())
    }

    fn compute(
        &mut self,
        next: impl FnOnce(&DFA, &mut Cache) -> Result<LazyStateID, CacheError>,
    ) -> Option<LazyStateID> {
        let began = clock::now();
        let state = next(&self.dfa, &mut self.cache).ok()?;
        self.work_left = self.work_left.checked_sub(clock::since(began).min(STATE_WORK_MAX))?;
        Some(state)
    }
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
        Pattern::new(pattern).unwrap().matches(name).unwrap()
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

    /// Regression: these were rejected, or had another meaning.
    #[test]
    fn the_syntax_is_that_of_re2() {
        for (pattern, matched, other) in [
            (r"[\w-.]+", "a-b_c.d", "a,b"),
            (r"[\d-x]+", "1-x", "a"),
            ("[a-z-_.]+", "a-b_c.d", "A"),
            ("[+--]", ",", "."),
            ("[]a-]+", "]a-", "b"),
            ("[a&&b~~[]+", "a&b~[", "c"),
            ("[[:^digit:]1]+", "a1", "a2"),
            ("[a-zäöü]+", "orders", "Orders"),
            ("[^é]+", "orders", ""),
            (r"[\x00-\x{10ffff}][^\x80-\xff]\p{^L}", "ab1", "abc"),
            (r"\p{Lu}[\pL\p{N}]+\PN", "Or1.", "Or11"),
            (r"[\x41-\x{5a}]\141", "Ba", "ba"),
            (r"\<a\>", "<a>", "a"),
            ("{env}a{2,}b{,2}", "{env}aaab{,2}", "{env}aab"),
        ] {
            assert!(is_match(pattern, matched), "{pattern}");
            assert!(!is_match(pattern, other), "{pattern}");
        }
        for pattern in ["[a", "[]", "[z-a]", r"\p{Alpha}", r"\x{", r"[a-\d]", r"(a)\1"] {
            assert!(Pattern::new(pattern).is_none(), "{pattern}");
        }
    }

    #[test]
    fn long_patterns_are_accepted() {
        let id = "123e4567-e89b-12d3-a456-426614174000";
        assert!(is_match("[0-9a-f]{8}(-[0-9a-f]{4}){3}-[0-9a-f]{12}", id));
        assert!(is_match(&"a".repeat(TEXT_BYTES_MAX), &"a".repeat(TEXT_BYTES_MAX)));
        assert!(Pattern::new(&"a".repeat(TEXT_BYTES_MAX + 1)).is_none());
    }

    /// Regression: the full DFA of five words that may be anywhere in a name exceeded its limit.
    #[test]
    fn joined_subscriptions_are_accepted() {
        let check = |count: usize, pattern: fn(usize) -> String| {
            let text = (0..count).map(pattern).collect::<Vec<_>>().join("|");
            assert!(is_match(&text, "prod.shop.t7x.v1") && !is_match(&text, "prod.shop.other"));
        };
        check(500, |index| format!("(^.*t{index}x.*)"));
        check(1_000, |index| format!(r"(^prod\.shop\.t{index}x\..*)"));
        check(10, |index| format!(r"(^[a-z0-9.-]{{1,64}}\.[a-z0-9.-]{{1,64}}\.v{index})"));
    }

    #[test]
    fn work_is_limited_within_one_name() {
        // Nearly every byte leads to a new state.
        let binary: String = (0..3_000).map(|number| format!("{number:b}")).collect();
        let mut pattern = Pattern::new("[01]*1[01]{900}c").unwrap();
        pattern.work_left = Duration::from_millis(1);
        assert_eq!(pattern.matches(&binary), None);
    }

    /// Without the limits, other users could wait for seconds.
    #[test]
    fn expensive_patterns_are_rejected() {
        for text in [r"(?iu)[\D]", r"(?iu:[\D])", r"(?iu)[\x00-\x{10ffff}]", "((a{99}){99}){99}"] {
            assert!(Pattern::new(text).is_none(), "{text}");
        }
    }
}
