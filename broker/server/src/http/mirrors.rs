//! The metrics of mirrors. A leader reports its partitions, and the controller the rounds of each source.

use std::collections::{BTreeMap, BTreeSet};

use varve_protocol::messages::describe_mirrors::{
    FAILURE_AGE_MS_MIN, MirrorDescription, MirrorHealth, MirrorPartition, MirrorProgress,
    SyncProgress,
};
use varve_runtime::metrics::{Exposition, Kind, seconds};

/// A partition with a responding leader is never offline.
const STATES: [MirrorHealth; 10] = [
    MirrorHealth::Behind,
    MirrorHealth::Copying,
    MirrorHealth::Unverified,
    MirrorHealth::Following,
    MirrorHealth::Retrying,
    MirrorHealth::Paused,
    MirrorHealth::Halted,
    MirrorHealth::Promoting,
    MirrorHealth::Promoted,
    MirrorHealth::Split,
];

/// A name, its help text, and the value of a topic if it has one.
type Family = (&'static str, &'static str, fn(&MirrorDescription) -> Option<f64>);

const TOPIC_FAMILIES: [Family; 3] = [
    (
        "varve_mirror_lag",
        "Offsets of its `source` that a mirror `topic` lacks, in the partitions that this broker leads. Missing if it is unknown.",
        |mirror| {
            let lags = progress(mirror).filter_map(MirrorProgress::lag);
            let sum = lags.reduce(i64::saturating_add)?;
            // A 0 that lacks partitions is unknown.
            let is_complete = progress(mirror).all(|progress| progress.lag().is_some());
            (sum > 0 || is_complete).then_some(sum as f64)
        },
    ),
    (
        "varve_mirror_lag_seconds",
        "These partitions of a `topic` have all that their `source` had this long ago. Missing until one has caught up under its leader.",
        |mirror| {
            let lags = progress(mirror).filter_map(|progress| u64::try_from(progress.lag_ms).ok());
            lags.max().map(seconds)
        },
    ),
    (
        "varve_mirror_missed_offsets",
        "Offsets of a `topic` that its `source` has deleted before they were copied, in the latest such range of each led partition. Missing if there are none.",
        |mirror| {
            let states = led(mirror).map(|(_, partition)| partition.state);
            let missed = states.map(|state| (state.start.0 - state.missed_start.0) as f64);
            Some(missed.sum()).filter(|missed| *missed > 0.0)
        },
    ),
];

/// `syncs` has the names of the sources, and is empty unless this broker is the controller.
pub(crate) fn write_mirrors(
    mirrors: &[MirrorDescription],
    syncs: &[(&str, SyncProgress)],
    out: &mut Exposition,
) {
    write_states(mirrors, out);
    for (name, help, read) in TOPIC_FAMILIES {
        out.family(name, Kind::Gauge, help);
        for mirror in mirrors {
            let Some(value) = read(mirror) else { continue };
            out.sample(name, &[("source", &mirror.source.name), ("topic", &mirror.name)], value);
        }
    }
    write_strays(mirrors, out);
    write_syncs(syncs, out);
}

fn write_states(mirrors: &[MirrorDescription], out: &mut Exposition) {
    let mut counts = BTreeMap::new();
    for mirror in mirrors {
        for (_, partition) in led(mirror) {
            *counts.entry((&*mirror.source.name, partition.health())).or_default() += 1;
        }
    }
    let name = "varve_mirror_partitions";
    let help = "Partitions of the mirrors of a `source` that this broker leads, by the `state` that varve mirror status prints.";
    out.family(name, Kind::Gauge, help);
    for source in mirrors.iter().map(|mirror| &*mirror.source.name).collect::<BTreeSet<_>>() {
        for state in STATES {
            let count = counts.get(&(source, state)).copied().unwrap_or(0);
            out.count(name, &[("source", source), ("state", state.name())], count);
        }
    }
}

/// The first offset never changes, so it can be a label. An alert can then name the whole range.
fn write_strays(mirrors: &[MirrorDescription], out: &mut Exposition) {
    let name = "varve_mirror_stray_last_offset";
    let help = "The `source` of a promoted `topic` and `partition` has records after the cut, from `first_offset` to this one. Missing if it has none.";
    out.family(name, Kind::Gauge, help);
    for mirror in mirrors {
        for (index, partition) in led(mirror) {
            let Some(strays) = partition.state.cut.and_then(|cut| cut.strays()) else { continue };
            let labels = [
                ("source", mirror.source.name.as_str()),
                ("topic", &mirror.name),
                ("partition", &index.to_string()),
                ("first_offset", &strays.start.to_string()),
            ];
            out.position(name, &labels, strays.end.0 - 1);
        }
    }
}

fn write_syncs(syncs: &[(&str, SyncProgress)], out: &mut Exposition) {
    let name = "varve_mirror_offsets_age_seconds";
    let help = "On the controller: the age of the offsets of groups that were copied from a `source`. It has no sample while it is unknown.";
    out.family(name, Kind::Gauge, help);
    for (source, sync) in syncs.iter().filter(|(_, sync)| sync.offsets_age_ms >= 0) {
        out.sample(name, &[("source", source)], seconds(sync.offsets_age_ms.unsigned_abs()));
    }
    let name = "varve_mirror_failing_tasks";
    let help = "On the controller: tasks for a `source` that have failed for 10 s. They copy offsets, settings and ACLs, and look for new topics and for records after the cut.";
    out.family(name, Kind::Gauge, help);
    for (source, sync) in syncs {
        let lasting = sync.failures.iter().filter(|failure| failure.age_ms >= FAILURE_AGE_MS_MIN);
        out.count(name, &[("source", source)], lasting.count() as u64);
    }
}

/// The partitions that this broker leads, with their numbers.
fn led(mirror: &MirrorDescription) -> impl Iterator<Item = (usize, &MirrorPartition)> {
    mirror.partitions.iter().enumerate().filter(|(_, partition)| partition.progress.is_some())
}

fn progress(mirror: &MirrorDescription) -> impl Iterator<Item = &MirrorProgress> {
    mirror.partitions.iter().filter_map(|partition| partition.progress.as_ref())
}

#[cfg(test)]
mod tests {
    use varve_protocol::mirror::{MirrorSource, MirrorState};
    use varve_protocol::vocabulary::Offset;

    use super::*;

    #[test]
    fn a_topic_has_the_known_values_of_its_led_partitions() {
        let state = MirrorState { start: Offset(3), ..MirrorState::default() };
        let led = |source_end, lag_ms| {
            let source_end = Offset(source_end);
            Some(MirrorProgress { end: Offset(10), source_end, lag_ms, ..Default::default() })
        };
        let progress = [led(15, 1_500), led(12, 200), led(-1, -1), None];
        let mirror = MirrorDescription {
            name: "t".to_owned(),
            source: MirrorSource { name: "east".to_owned(), ..MirrorSource::default() },
            partitions: progress.map(|progress| MirrorPartition { state, progress }).into(),
            ..MirrorDescription::default()
        };
        let mut out = Exposition::default();
        write_mirrors(&[mirror], &[], &mut out);
        let text = out.into_text();
        let samples = text.lines().filter(|line| !line.starts_with('#') && !line.ends_with(" 0"));
        assert_eq!(
            Vec::from_iter(samples),
            [
                r#"varve_mirror_partitions{source="east",state="copying"} 3"#,
                r#"varve_mirror_lag{source="east",topic="t"} 7"#,
                r#"varve_mirror_lag_seconds{source="east",topic="t"} 1.5"#,
                r#"varve_mirror_missed_offsets{source="east",topic="t"} 9"#,
            ]
        );
    }
}
