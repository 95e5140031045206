//! Derives the cases from the table of requests. No API and no field is named here.

use std::collections::HashSet;
use std::fmt;
use std::time::Duration;

use varve_protocol::ApiKey;
use varve_protocol::wire::FieldName;

use crate::client::{Call, Client, ClientState};
use crate::scripts::{NO_STATE, SCRIPTS, Script, Step};
use crate::testbed::{PARTITIONS, Template, Testbed};
use crate::values::{FieldType, Inflation, Value};

/// A request that takes longer waits for something.
pub(crate) const PATIENCE: Duration = Duration::from_millis(50);

/// The size of an inflated array or field of bytes on the wire.
const INFLATED_BYTES: usize = 48 << 10;
/// For items that compression reduces to almost nothing.
const ITEMS_MAX: usize = 300_000;
/// Just below the longest string of the protocol.
const TEXT_BYTES: usize = 32_000;
/// None, a long one that brokers usually allow, and the longest.
const TIMEOUTS_MS: [i128; 3] = [0, 1_800_000, i32::MAX as i128];
/// The values that are tried for a field that selects a kind of resource or key.
const TYPE_CODES: [i128; 8] = [0, 1, 2, 3, 4, 8, 16, 32];

/// A sequence of requests, of which one has an unusual field.
#[derive(Clone, Debug)]
pub(crate) struct Case {
    pub(crate) script: Script,
    pub(crate) steps: Vec<Step>,
    /// The index of the step with the unusual field.
    pub(crate) target: usize,
    /// The version of that step.
    pub(crate) version: i16,
    /// Selects another kind of resource or key in that step.
    pub(crate) selector: Option<Inflation>,
    pub(crate) inflation: Option<Inflation>,
    pub(crate) repetition: Repetition,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Repetition {
    /// All steps, as a new client with a new group and transactional ID.
    NewNames,
    /// The steps up to the target, as a new member of the same group.
    NewMembers,
    /// Only the target.
    SameRequest,
    /// Only the step after the target.
    NextRequest,
}

pub(crate) fn all(template: &Template) -> Vec<Case> {
    let mut plain = after_preludes(template);
    for script in SCRIPTS {
        plain.extend((0..script.steps.len()).flat_map(|target| within(template, *script, target)));
    }

    let mut cases = Vec::new();
    for case in plain {
        // Without an inflation, the target makes no difference to the repetition of a whole script.
        if case.repetition != Repetition::NewNames || case.target == 0 {
            cases.push(case.clone());
        }
        cases.extend(case.inflated(template));
    }
    // The same name is inflated in all steps, whichever is the target.
    let mut names = HashSet::new();
    cases.retain(|case| match case.inflation.filter(|inflation| inflation.is_name()) {
        Some(name) if case.repetition == Repetition::NewNames => names.insert((
            case.script.name,
            case.steps.last().map(|step| step.api),
            case.selector.map(|selector| selector.to_string()),
            name.field.1,
        )),
        _ => true,
    });
    cases
}

impl Case {
    fn new(script: Script, steps: Vec<Step>, target: usize, repetition: Repetition) -> Self {
        let version = steps[target].api.announced().max_version;
        Self { script, steps, target, version, selector: None, inflation: None, repetition }
    }

    /// Sends one step, with the inflation if that applies to it.
    pub(crate) fn send(&self, testbed: &mut Testbed, client: &mut Client, index: usize) {
        if index == self.target {
            client.send(testbed, self.call(&self.inflations()));
        } else {
            let name = self.inflation.filter(|inflation| inflation.is_name());
            client.send(testbed, Call::new(self.steps[index], name.as_slice()));
        }
    }

    /// Whether all requests are small, and are repeated only a few times.
    pub(crate) fn is_small(&self) -> bool {
        matches!(self.inflation, Some(Inflation { value: Value::Number(_), .. }))
    }

    fn inflations(&self) -> Vec<Inflation> {
        self.inflation.into_iter().chain(self.selector).collect()
    }

    fn call<'a>(&self, inflations: &'a [Inflation]) -> Call<'a> {
        Call { step: self.steps[self.target], version: self.version, inflations }
    }

    fn fields(&self, client: &ClientState) -> Vec<(FieldName, FieldType)> {
        self.call(&self.inflations()).fields(client)
    }

    /// One case for each unusual value of each field of the target.
    fn inflated(&self, template: &Template) -> Vec<Self> {
        let client = ClientState::new(template.attacker, self.script, 0);
        let mut cases = Vec::new();
        for (field, field_type) in self.fields(&client) {
            let Some(case) = self.with_version_for(&client, field, field_type) else { continue };
            let values = match field_type {
                FieldType::Number if field.1.ends_with("_ms") => {
                    TIMEOUTS_MS.map(Value::Number).into()
                }
                FieldType::Number
                    if matches!(
                        self.repetition,
                        Repetition::NewNames | Repetition::SameRequest
                    ) =>
                {
                    vec![Value::Number(i32::MAX.into())]
                }
                FieldType::Number => Vec::new(),
                FieldType::Text => vec![Value::Longer(TEXT_BYTES)],
                FieldType::Bytes => vec![Value::Longer(INFLATED_BYTES)],
                FieldType::Array => {
                    let equal_count = case.item_count(&client, field, Value::EqualItems);
                    let mut values = vec![
                        Value::EqualItems(equal_count),
                        Value::DistinctItems(case.item_count(&client, field, Value::DistinctItems)),
                    ];
                    // The broker may reject the largest request for its size alone.
                    values.extend(
                        self.script.steps.is_empty().then_some(Value::EqualItems(equal_count / 4)),
                    );
                    // Only with this many are all items valid.
                    values.extend(
                        field.1.contains("partition").then_some(Value::DistinctItems(PARTITIONS)),
                    );
                    values
                }
            };
            cases.extend(values.into_iter().map(|value| case.with(field, value)));
        }
        cases
    }

    fn with(&self, field: FieldName, value: Value) -> Self {
        Self { inflation: Some(Inflation { field, value }), ..self.clone() }
    }

    /// Chooses the newest version that has the field.
    fn with_version_for(
        &self,
        client: &ClientState,
        field: FieldName,
        field_type: FieldType,
    ) -> Option<Self> {
        let value = match field_type {
            FieldType::Number => Value::Number(77),
            FieldType::Text | FieldType::Bytes => Value::Longer(77),
            FieldType::Array => Value::EqualItems(2),
        };
        let frame = |case: &Self| case.call(&case.inflations()).frame(client);
        let versions = self.steps[self.target].api.announced().min_version..=self.version;
        let mut cases = versions.rev().map(|version| Self { version, ..self.clone() });
        cases.find(|case| frame(case) != frame(&case.with(field, value)))
    }

    /// As many items as fit into [`INFLATED_BYTES`].
    fn item_count(
        &self,
        client: &ClientState,
        field: FieldName,
        items: fn(usize) -> Value,
    ) -> usize {
        const SAMPLE: usize = 64;
        let size = |count| {
            let case = self.with(field, items(count));
            case.call(&case.inflations()).frame(client).map_or(0, |frame| frame.len())
        };
        let sample_bytes = size(2 * SAMPLE).saturating_sub(size(SAMPLE));
        (INFLATED_BYTES * SAMPLE / sample_bytes.max(1)).min(ITEMS_MAX)
    }

    /// Sends the steps once, and describes the last response if it has no error.
    fn try_out(&self, testbed: &mut Testbed, client: &mut Client) -> Option<String> {
        (0..self.target).for_each(|index| self.send(testbed, client, index));
        let response = client.send(testbed, self.call(&self.inflations()))?;
        let text = response.error_code().is_none().then(|| response.describe())?;
        // IDs and offsets differ in each response.
        let text = text.replace(&format!("{:?}", client.state.topic()), "");
        Some(text.replace(|character: char| character.is_ascii_digit(), ""))
    }
}

impl fmt::Display for Case {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let api = self.steps[self.target].api.name();
        let place = if self.steps == self.script.steps { "in" } else { "after" };
        write!(
            f,
            "{api} v{} as step {} {place} {}",
            self.version,
            self.target + 1,
            self.script.name
        )?;
        for inflation in self.inflations() {
            write!(f, ", {inflation}")?;
        }
        write!(f, ", {:?}", self.repetition)
    }
}

/// The ways to repeat a script, with one of its own steps as the target.
fn within(template: &Template, script: Script, target: usize) -> Vec<Case> {
    let case = |repetition| Case::new(script, script.steps.into(), target, repetition);
    let mut cases = vec![case(Repetition::NewNames)];
    if target + 1 < script.steps.len() {
        cases.push(case(Repetition::NextRequest));
    }
    let fields = cases[0].fields(&ClientState::new(template.attacker, script, 0));
    if target < script.prelude_len && fields.iter().any(|(field, _)| field.1 == "member_id") {
        cases.push(case(Repetition::NewMembers));
    }
    cases
}

/// Every API without state, and after each prelude that changes its response to a successful one.
fn after_preludes(template: &Template) -> Vec<Case> {
    let mut cases = Vec::new();
    let mut responses = vec![Vec::new(); ApiKey::ALL.len()];
    for script in std::iter::once(&NO_STATE).chain(SCRIPTS) {
        let mut testbed = template.start();
        let state = |number| ClientState::new(template.attacker, *script, number);
        let mut client = Client::new(state(0), PATIENCE);
        for (number, api) in ApiKey::ALL.iter().enumerate() {
            client.state = state(number);
            let mut has_new_response = |case: &Case| {
                let Some(response) = case.try_out(&mut testbed, &mut client) else { return false };
                let is_new = !responses[number].contains(&response);
                responses[number].push(response);
                is_new
            };
            let steps = [&script.steps[..script.prelude_len], &[Step::of(*api)]].concat();
            let case = Case::new(*script, steps, script.prelude_len, Repetition::NewNames);
            let is_new = has_new_response(&case);
            if script.steps.is_empty() {
                let selectors = selectors(&case, &state(number)).into_iter();
                let selected =
                    selectors.map(|selector| Case { selector: Some(selector), ..case.clone() });
                cases.extend(selected.filter(has_new_response));
                cases.push(case);
            } else if is_new {
                cases.push(Case { repetition: Repetition::SameRequest, ..case });
            }
        }
        client.leave(&mut testbed);
    }
    cases
}

fn selectors(case: &Case, client: &ClientState) -> Vec<Inflation> {
    let mut selectors = Vec::new();
    for (field, field_type) in case.fields(client) {
        if field_type == FieldType::Number && field.1.ends_with("_type") {
            selectors
                .extend(TYPE_CODES.map(|code| Inflation { field, value: Value::Number(code) }));
        }
    }
    selectors
}
