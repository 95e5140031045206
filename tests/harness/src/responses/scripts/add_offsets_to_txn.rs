//! AddOffsetsToTxn, as older clients send it before they commit offsets.

use crate::responses::script_run::ScriptRun;

pub(super) fn run(session: &mut ScriptRun) {
    let mut producer = session.start_producer();
    let group = session.group();
    for (step, producer) in producer.invalid() {
        session.call(step, &producer.add_offsets(&group));
    }
    session.call("empty group", &producer.add_offsets(""));
    session.call("group", &producer.add_offsets(&group));
    session.call("group again", &producer.add_offsets(&group));
    session.end("end", &mut producer, true);
}
