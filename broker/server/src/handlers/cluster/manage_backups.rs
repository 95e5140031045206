//! ManageBackups (varve's own API): lists, writes, verifies, repairs and restores backups.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use varve_controller::{ChangeError, RequestUploads, check_restore, select_topic};
use varve_jobs::remote::Tier;
use varve_jobs::tiering::{
    BackupError, RestoreOptions, TopicOrder, accept_empty_bucket, back_up_now, check_destination,
    check_topic, check_usable, find_topic, list_backups, reclaim_bucket, restore, restore_topic,
    verify,
};
use varve_metadata::topic_config::{
    REMOTE_BACKUP_INTERVAL, REMOTE_COPY_DISABLE, REMOTE_UPLOAD_INTERVAL, REMOTE_URL, broker_config,
};
use varve_metadata::{BrokerIntent, MetadataImage, PartitionImage, TopicImage};
use varve_protocol::error_code::ErrorCode;
use varve_protocol::messages::describe_events::{AdminEvent, Subject};
use varve_protocol::messages::manage_backups::{
    BackupDescription, BackupTopic, CutStatus, PendingPartition, UnverifiedLog,
    VERIFIED_PARTITIONS_MAX, VerifiedLog, action,
};
use varve_protocol::messages::{ManageBackupsRequest, ManageBackupsResponse};
use varve_protocol::vocabulary::{LeaderEpoch, PartitionIndex, TopicId, TopicIdPartition};
use varve_runtime::clock;
use varve_security::Caller;
use varve_tier::RemotePartition;

use crate::broker::Broker;
use crate::handlers::admin_events::add_events;
use crate::handlers::{HandledBy, Handler, RequestContext};

/// Below the timeouts of clients, and of forwarded requests.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(20);
/// How long a request waits for a restore before it returns its progress.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(1);
/// The partitions that a response names as the cause of a late cut.
const PENDING_MAX: usize = 20;

impl Handler for ManageBackupsRequest {
    const HANDLED_BY: HandledBy = HandledBy::Controller;

    async fn handle(self, broker: &Arc<Broker>, context: &RequestContext) -> Self::Response {
        let performing = tokio::time::timeout(RESPONSE_TIMEOUT, perform(broker, context, self));
        let result = context.remotely(performing).await.unwrap_or(Err(BackupError::TimedOut));
        context
            .note_error_or_none(result.as_ref().err().map_or(ErrorCode::None, BackupError::code));
        result.unwrap_or_else(|error| ManageBackupsResponse {
            error_code: error.code().code(),
            error_message: Some(error.to_string()),
            ..Default::default()
        })
    }
}

async fn perform(
    broker: &Arc<Broker>,
    context: &RequestContext,
    request: ManageBackupsRequest,
) -> Result<ManageBackupsResponse, BackupError> {
    let caller = &*context.gate.caller;
    let acting = context.metadata(broker);
    if !broker.metadata.is_controller() {
        return Err(ChangeError::NotController.into());
    }
    let writes =
        [action::PREVIEW, action::UPLOAD, action::CUT, action::WRITE].contains(&request.action);
    let url = request
        .url
        .clone()
        .filter(|_| !writes)
        .or_else(|| broker.remote.url())
        .ok_or(BackupError::NoBucket)?;
    let url = normal_url(&url)?;
    if writes {
        check_usable(&broker.jobs.tiering).await?;
    }
    let image = broker.metadata.committed();

    let open = || open_bucket(broker, &url);
    let order = || TopicOrder {
        url: url.clone(),
        number: request.number,
        topic: request.topic.clone(),
        new_name: request.new_name.clone(),
        accepted_readers: request.accepted_readers.clone(),
    };
    let backup = match request.action {
        action::CUT => {
            broker.jobs.tiering.want_cut(request.number.min(image.bucket().begun_cut.max(1) + 1));
            describe_image(broker, &image)
        }
        action::RECLAIM => {
            reclaim_bucket(&broker.jobs.tiering, request.number).await?;
            let change = format!("blocking backups up to {} retired", request.number);
            add_events(broker, context, &[AdminEvent::new(Subject::Cluster, change)]).await;
            describe_image(broker, &image)
        }
        action::CHECK_TOPIC => {
            let tier = open()?;
            let number = match request.number {
                0 => find_backup_with(broker, caller, &tier, &request.topic).await?,
                number => number,
            };
            let (mut backup, source) = describe(broker, caller, &tier, number).await?;
            backup.new_readers = check_topic(&broker.metadata, &source, &order()).await?;
            let topic = find_topic(&broker.metadata, &source, &order())?;
            backup.topics = vec![restorable_topic(broker, &source, &topic)];
            backup
        }
        action::RESTORE_TOPIC if request.number > 0 => {
            check_usable(&broker.jobs.tiering).await?;
            let restoring = restore_topic(&broker.jobs.tiering, &acting, open()?, order());
            return wait_for_restore(broker, &request, restoring).await;
        }
        action::PREVIEW => describe_image(broker, &image),
        action::UPLOAD => {
            if image.bucket().owned_url != url {
                back_up_now(&broker.jobs.tiering).await?;
            }
            broker.jobs.tiering.want_audit();
            describe_image(broker, &broker.metadata.submit(RequestUploads).await?)
        }
        action::WRITE => {
            back_up_now(&broker.jobs.tiering).await?;
            let (backup, _) = describe(broker, caller, &*open()?, 0).await?;
            let change = format!("backup {} written", backup.number);
            add_events(broker, context, &[AdminEvent::new(Subject::Cluster, change)]).await;
            backup
        }
        action::ACCEPT_EMPTY => {
            let newest_before = image.bucket().newest_backup;
            accept_empty_bucket(&broker.jobs.tiering).await?;
            // With a bucket that has its backups, the action changes nothing.
            if broker.metadata.committed().bucket().newest_backup != newest_before {
                let event = AdminEvent::new(Subject::Cluster, "loss of all backups accepted");
                add_events(broker, context, &[event]).await;
            }
            describe_image(broker, &broker.metadata.committed())
        }
        action::DESCRIBE => {
            let (mut backup, source) = describe(broker, caller, &*open()?, request.number).await?;
            if request.includes_hidden {
                let stored = source.stored_topics();
                backup.topics =
                    stored.map(|topic| describe_topic(broker, &source, topic)).collect();
            }
            backup
        }
        action::CHECK_RESTORE | action::CHECK_COPY => {
            let destination = open_destination(broker, &request, &url)?;
            plan_restore(broker, caller, &*open()?, request.number, destination).await?
        }
        action::RESTORE | action::RESTORE_COPY if request.number > 0 => {
            let order = RestoreOptions {
                number: request.number,
                ignores_damage: request.ignores_damage,
                destination: open_destination(broker, &request, &url)?,
            };
            let restoring = restore(&broker.jobs.tiering, &acting, open()?, order);
            return wait_for_restore(broker, &request, restoring).await;
        }
        action::LIST | action::VERIFY | action::PUT_BACK => {
            let _turn = broker.remote.inspections.acquire(&caller.owner()).await;
            let tier = open()?;
            let inspecting = inspect(Arc::clone(broker), Arc::clone(&tier), request.clone());
            let response = tier.run(inspecting).await?;
            if request.action == action::PUT_BACK {
                add_events(broker, context, put_back_event(&image, &request).as_slice()).await;
            }
            return Ok(response);
        }
        other => {
            return Err(BackupError::Refused(format!(
                "action {other} is unknown, or needs a number"
            )));
        }
    };
    let is_audited = broker.jobs.tiering.is_audited();
    Ok(ManageBackupsResponse {
        backup: BackupDescription { url, ..backup },
        is_audited,
        ..Default::default()
    })
}

fn normal_url(url: &str) -> Result<String, BackupError> {
    let definition = broker_config(REMOTE_URL).expect("it is a setting");
    definition.normalise(url).map_err(|error| BackupError::Refused(error.to_string()))
}

fn open_bucket(broker: &Broker, url: &str) -> Result<Arc<Tier>, BackupError> {
    let opened = broker.remote.open_again(url);
    opened.map_err(|error| BackupError::Refused(format!("cannot use the URL: {error}")))
}

/// `None` for a restore that takes over the bucket `source`.
fn open_destination(
    broker: &Broker,
    request: &ManageBackupsRequest,
    source: &str,
) -> Result<Option<Arc<Tier>>, BackupError> {
    if ![action::CHECK_COPY, action::RESTORE_COPY].contains(&request.action) {
        return Ok(None);
    }
    let url = normal_url(&request.destination)?;
    let [to, from] = [&url, source].map(location_of);
    if to.starts_with(&from) || from.starts_with(&to) {
        let message = "the destination is inside the bucket of the backup, or contains it; name another prefix with --to";
        return Err(BackupError::Refused(message.to_owned()));
    }
    open_bucket(broker, &url).map(Some)
}

/// Links can give a directory several URLs.
fn location_of(url: &str) -> PathBuf {
    let directory = url.strip_prefix("file://").and_then(|path| std::fs::canonicalize(path).ok());
    directory.unwrap_or_else(|| url.into())
}

async fn plan_restore(
    broker: &Broker,
    caller: &Caller,
    tier: &Tier,
    number: u64,
    destination: Option<Arc<Tier>>,
) -> Result<BackupDescription, BackupError> {
    let own = broker.metadata.committed();
    let (mut backup, source) = describe(broker, caller, tier, number).await?;
    check_restore(&own, &source)?;
    if caller.is_locked_out_by(&source) {
        return Err(BackupError::LocksOut);
    }
    if let Some(destination) = destination {
        let store = Arc::clone(&destination.store);
        destination.run(async move { check_destination(&store, own.cluster_id()).await }).await?;
    }
    backup.administrators = source.security().administrators().map(str::to_owned).collect();
    if backup.number < backup.newest_number {
        let store = Arc::clone(&tier.store);
        let newest = backup.newest_number;
        // Its damage may be the reason for an older backup.
        if let Some((_, later)) = tier.run(async move { store.intact_backup(newest).await }).await?
        {
            backup.revoked_rights = source.security().revoked_in(later.security());
        }
    }
    Ok(backup)
}

/// The restore continues without its request.
async fn wait_for_restore(
    broker: &Broker,
    request: &ManageBackupsRequest,
    restoring: impl Future<Output = Result<(), BackupError>>,
) -> Result<ManageBackupsResponse, BackupError> {
    let patience = if request.reports_progress { PROGRESS_INTERVAL } else { RESPONSE_TIMEOUT };
    match tokio::time::timeout(patience, restoring).await {
        Ok(restored) => restored?,
        Err(_) if request.reports_progress => {
            let progress = broker.jobs.tiering.restore_progress();
            return Ok(ManageBackupsResponse { progress, ..Default::default() });
        }
        Err(_) => return Err(BackupError::TimedOut),
    }
    let url = broker.remote.url().unwrap_or_default();
    let backup = BackupDescription { url, ..describe_image(broker, &broker.metadata.committed()) };
    Ok(ManageBackupsResponse { backup, ..Default::default() })
}

fn put_back_event(image: &MetadataImage, request: &ManageBackupsRequest) -> Option<AdminEvent> {
    let topic = image.stored_topic(request.topic_id)?.name.to_string();
    let subject = Subject::Partition { topic, index: request.partition };
    Some(AdminEvent::new(subject, "objects of a segment put back from another bucket"))
}

/// The actions that read many objects of the bucket `tier`.
async fn inspect(
    broker: Arc<Broker>,
    tier: Arc<Tier>,
    request: ManageBackupsRequest,
) -> Result<ManageBackupsResponse, BackupError> {
    let name = TopicIdPartition {
        topic_id: request.topic_id,
        partition: PartitionIndex(request.partition),
    };
    let at = RemotePartition { name, leader_epoch: LeaderEpoch(-1), log: request.log };
    match request.action {
        action::VERIFY => {
            let ManageBackupsRequest { topic_id, partition, log, further, .. } = request;
            let logs = std::iter::once(UnverifiedLog { topic_id, partition, log }).chain(further);
            let logs = logs.take(VERIFIED_PARTITIONS_MAX).collect();
            let mut further = verify(&broker.jobs.tiering, &tier, logs).await?;
            let VerifiedLog { next_offset, verified_bytes, damage } = further.remove(0);
            Ok(ManageBackupsResponse {
                next_offset,
                verified_bytes,
                damage,
                further,
                ..Default::default()
            })
        }
        action::PUT_BACK => {
            let own = broker.remote.url().ok_or(BackupError::NoBucket)?;
            let own = broker.remote.open_again(&own).map_err(BackupError::Refused)?;
            let next_offset = own.store.put_back_from(&tier.store, &at).await?;
            Ok(ManageBackupsResponse { next_offset, ..Default::default() })
        }
        _ => {
            let listed = list_backups(&broker.jobs.tiering, &tier).await?;
            let cluster_id = broker.metadata.committed().cluster_id().to_owned();
            let backup =
                BackupDescription { url: tier.url.clone(), cluster_id, ..Default::default() };
            Ok(ManageBackupsResponse { backup, listed, ..Default::default() })
        }
    }
}

/// The newest intact backup with a topic, or 0 if none has it.
async fn find_backup_with(
    broker: &Broker,
    caller: &Caller,
    tier: &Tier,
    selector: &str,
) -> Result<u64, BackupError> {
    let _turn = broker.remote.inspections.acquire(&caller.owner()).await;
    let store = Arc::clone(&tier.store);
    let selector = selector.to_owned();
    let metadata = broker.metadata.clone();
    let recent_count = broker.remote.limits.backups_kept;
    let searching = tier.run(async move {
        let kept = store.kept_backups().await?;
        let own = metadata.committed();
        let held = &own.bucket().held;
        // A hold keeps hundreds of backups. The last one with a dropped topic is a held one.
        let newest = *kept.end();
        let mut numbers: Vec<_> = kept.rev().collect();
        let older = numbers.get_mut(recent_count..).unwrap_or_default();
        older.sort_by_key(|number| {
            held.iter().all(|held| held.number != *number || held.topic_id != TopicId::ZERO)
        });
        let has_topic = async |number| {
            let found = store.intact_backup(number).await?;
            let select = |(_, image): (_, MetadataImage)| {
                select_topic(&image, &own, metadata.fixed(), &selector)
            };
            Ok::<_, BackupError>(found.and_then(select).is_some())
        };
        for mut number in numbers {
            if has_topic(number).await? {
                // The backup may be held for another topic.
                while number < newest && has_topic(number + 1).await? {
                    number += 1;
                }
                return Ok(number);
            }
        }
        Ok(0)
    });
    searching.await
}

async fn describe(
    broker: &Broker,
    caller: &Caller,
    tier: &Tier,
    number: u64,
) -> Result<(BackupDescription, MetadataImage), BackupError> {
    let _turn = broker.remote.inspections.acquire(&caller.owner()).await;
    let store = Arc::clone(&tier.store);
    let reading = tier.run(async move {
        let kept = store.kept_backups().await?;
        let backup = store.choose_backup(number, &kept).await?;
        let owner_id = match backup.number == *kept.end() {
            true => backup.cluster_id.clone(),
            false => store.choose_backup(0, &kept).await.unwrap_or_default().cluster_id,
        };
        Ok::<_, BackupError>((kept, backup.image()?, backup, owner_id))
    });
    let (kept, image, backup, owner_id) = reading.await?;
    let mut description = BackupDescription {
        number: backup.number,
        owner_id,
        copy_of: backup.copy_of,
        oldest_number: *kept.start(),
        newest_number: *kept.end(),
        written_at_ms: backup.written_at.0,
        age_ms: clock::wall().0.saturating_sub(backup.written_at.0),
        ..describe_image(broker, &image)
    };
    description.topics =
        image.topics().map(|topic| restorable_topic(broker, &image, topic)).collect();
    Ok((description, image))
}

/// No restore brings hidden records back.
fn restorable_topic(broker: &Broker, image: &MetadataImage, topic: &TopicImage) -> BackupTopic {
    let partitions = topic.partitions.iter().map(PartitionImage::restorable).collect();
    BackupTopic { partitions, ..describe_topic(broker, image, topic) }
}

fn describe_topic(broker: &Broker, image: &MetadataImage, topic: &TopicImage) -> BackupTopic {
    let values = broker.metadata.layers(image).topic_values(&topic.configs);
    BackupTopic {
        name: topic.name.to_string(),
        topic_id: topic.id,
        is_internal: topic.is_internal,
        is_tiered: topic.is_tiered(),
        is_backed_up: image.is_backed_up(topic, broker.metadata.fixed()),
        is_retention_paused: topic.is_retention_paused(),
        is_upload_disabled: values.boolean(REMOTE_COPY_DISABLE),
        replication_factor: i16::try_from(topic.replication_factor()).unwrap_or(i16::MAX),
        partitions: topic.partitions.iter().map(|partition| partition.remote).collect(),
    }
}

fn describe_image(broker: &Broker, image: &MetadataImage) -> BackupDescription {
    let layers = broker.metadata.layers(image);
    let own = broker.metadata.committed();
    let topic = |topic: &Arc<TopicImage>| describe_topic(broker, image, topic);
    let count = |count: usize| i32::try_from(count).unwrap_or(i32::MAX);
    let pending = broker.jobs.tiering.awaited_uploads();
    let named = |name: &TopicIdPartition| {
        let topic = own.stored_topic(name.topic_id)?.name.to_string();
        Some(PendingPartition { topic, partition: name.partition.0 })
    };
    let cut = CutStatus {
        begun: image.bucket().begun_cut.max(1),
        completed: image.bucket().cut.number,
        began_at_ms: image.bucket().cut.began_at.0,
        pending_count: count(pending.len()),
        pending: pending.iter().filter_map(named).take(PENDING_MAX).collect(),
    };
    BackupDescription {
        cut,
        cluster_id: image.cluster_id().to_owned(),
        upload_interval_ms: layers.broker_integer(REMOTE_UPLOAD_INTERVAL),
        backup_interval_ms: layers.broker_integer(REMOTE_BACKUP_INTERVAL),
        user_count: count(image.security().users.len()),
        acl_count: count(image.security().acls.len()),
        broker_count: count(
            own.brokers().filter(|broker| broker.intent == BrokerIntent::Serve).count(),
        ),
        topics: image.topics_by_name().into_iter().map(topic).collect(),
        ..BackupDescription::default()
    }
}
