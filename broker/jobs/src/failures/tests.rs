use super::*;

const ACTIVITY: &str = "upload";
const PAUSE: Duration = Duration::from_secs(4);

fn attempts(board: &Arc<FailureBoard>) -> Attempts {
    Attempts::new(board, ACTIVITY, Backoff::new(PAUSE, PAUSE))
}

fn fail(attempts: &mut Attempts, failure: &Failure, times_ms: &[i64]) {
    for time_ms in times_ms {
        attempts.on_failure_at(failure.clone(), MonotonicMs(*time_ms));
    }
}

fn sentences(conditions: Vec<Condition>) -> Vec<String> {
    conditions.iter().map(ToString::to_string).collect()
}

#[test]
fn an_error_lasts_after_ten_seconds_until_the_next_progress() {
    let board = Arc::default();
    let mut attempts = attempts(&board);
    fail(&mut attempts, &Failure::of_cluster("403"), &[0, 9_999]);
    assert_eq!(board.lasting(), []);
    assert_eq!(sentences(board.current()), ["cannot upload: 403"]);
    fail(&mut attempts, &Failure::of_cluster("503"), &[10_000]);
    assert_eq!(sentences(board.lasting()), ["cannot upload: 503"]);
    attempts.on_progress();
    fail(&mut attempts, &Failure::of_cluster("503"), &[11_000, 20_000]);
    assert_eq!(board.lasting(), []);
}

#[test]
fn a_pause_hides_a_failure_but_keeps_its_start() {
    let board = Arc::default();
    let mut attempts = attempts(&board);
    fail(&mut attempts, &Failure::of_cluster("403"), &[0, 10_000]);
    attempts.on_paused();
    assert_eq!(board.lasting(), []);
    fail(&mut attempts, &Failure::of_cluster("403"), &[10_001]);
    assert_eq!(board.lasting().len(), 1);
}

#[test]
fn a_stall_is_reported_later_and_hides_no_error() {
    let board = Arc::default();
    let stall = Failure::of_cluster("it waits").into_stall();
    let mut attempts = attempts(&board);
    fail(&mut attempts, &Failure::of_cluster("past"), &[0]);
    fail(&mut attempts, &stall, &[1, 44_999]);
    assert_eq!(board.current(), []);
    fail(&mut attempts, &stall, &[45_000]);
    assert_eq!(sentences(board.lasting()), ["cannot upload: it waits"]);
    fail(&mut attempts, &Failure::of_cluster("403"), &[46_000]);
    fail(&mut attempts, &stall, &[47_000]);
    assert_eq!(sentences(board.lasting()), ["cannot upload: 403"]);
}

#[test]
fn one_condition_names_the_worst_partition_of_a_job() {
    let board = Arc::default();
    let failure = |topic| Failure::of_partition(topic, PartitionIndex(0), "403");
    let (mut of_tenant, mut of_cluster) = (attempts(&board), attempts(&board));
    fail(&mut of_tenant, &failure("a").into_warning(), &[0, 10_000]);
    fail(&mut of_cluster, &failure("b"), &[0, 10_000]);
    let is_fault =
        || matches!(board.lasting()[..], [Condition::FailedPartitionJob { is_fault: true, .. }]);
    assert_eq!(sentences(board.lasting()), ["cannot upload: b/0 and 1 more: 403"]);
    assert!(is_fault());
    drop(of_cluster);
    assert_eq!(sentences(board.lasting()), ["cannot upload: a/0: 403"]);
    assert!(!is_fault());
}

#[test]
fn only_the_error_of_queued_work_lasts_without_a_second_one() {
    let board = Arc::default();
    let (mut step, mut queued) = (attempts(&board), attempts(&board).queued());
    fail(&mut step, &Failure::of_cluster("once"), &[0]);
    fail(&mut queued, &Failure::of_cluster("timeout"), &[0]);
    let at = |ms| sentences(board.lasting_except("", MonotonicMs(ms)));
    assert_eq!(at(9_999), [""; 0]);
    assert_eq!(at(10_000), ["cannot upload: timeout"]);
    queued.on_paused();
    assert_eq!(at(10_000), [""; 0]);
}

#[test]
fn the_backoff_delays_no_condition() {
    let mut attempts = attempts(&Arc::default());
    let mut pause = |ms| attempts.on_failure_at(Failure::of_cluster("403"), MonotonicMs(ms));
    assert!(pause(0) >= PAUSE / 2);
    assert_eq!(pause(9_900), Duration::from_millis(100));
    assert!(pause(10_000) >= PAUSE / 2);
}
