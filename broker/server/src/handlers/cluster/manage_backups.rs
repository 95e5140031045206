//! ManageBackups (varve's own API): describes, writes, verifies and restores backups.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use varve_controller::{ChangeError, RequestUploads, check_restore};
use varve_metadata::topic_config::{
    REMOTE_BACKUP_INTERVAL, REMOTE_COPY_DISABLE, REMOTE_UPLOAD_INTERVAL, REMOTE_URL, broker_config,
};
use varve_metadata::{BrokerIntent, MetadataImage, TopicImage};
use varve_protocol::error_code::ErrorCode;
use varve_protocol::messages::manage_backups::{BackupDescription, BackupTopic, action};
use varve_protocol::messages::{ManageBackupsRequest, ManageBackupsResponse};
use varve_protocol::release::ClusterVersion;
use varve_protocol::vocabulary::{LeaderEpoch, PartitionIndex, TopicIdPartition};
use varve_runtime::clock;
use varve_tier::RemotePartition;

use crate::broker::Broker;
use crate::handlers::{HandledBy, Handler, RequestContext};
use crate::remote::Tier;
use crate::security::Caller;
use crate::tiering::{
    BackupError, RestoreOptions, accept_empty_bucket, back_up_now, check_usable, restore, verify,
};

/// Below the timeouts of clients, and of forwarded requests.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(20);

impl Handler for ManageBackupsRequest {
    const HANDLED_BY: HandledBy = HandledBy::Controller;

    async fn handle(self, broker: &Arc<Broker>, context: &RequestContext) -> Self::Response {
        let performing =
            tokio::time::timeout(RESPONSE_TIMEOUT, perform(broker, &context.gate.caller, self));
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
    caller: &Caller,
    request: ManageBackupsRequest,
) -> Result<ManageBackupsResponse, BackupError> {
    if !broker.metadata.is_controller() {
        return Err(ChangeError::NotController.into());
    }
    if broker.metadata.committed().cluster_version() < ClusterVersion::TIERING {
        return Err(ChangeError::NeedsVersion(ClusterVersion::TIERING).into());
    }
    let writes = [action::PREVIEW, action::UPLOAD, action::WRITE].contains(&request.action);
    let url = request
        .url
        .filter(|_| !writes)
        .or_else(|| broker.remote.url())
        .ok_or(BackupError::NoBucket)?;
    let definition = broker_config(REMOTE_URL).expect("it is a setting");
    let url =
        definition.normalise(&url).map_err(|error| BackupError::Refused(error.to_string()))?;
    if writes {
        check_usable(broker).await?;
    }
    let image = broker.metadata.committed();

    let open = || {
        broker
            .remote
            .open_again(&url)
            .map_err(|error| BackupError::Refused(format!("cannot use the URL: {error}")))
    };
    let backup = match request.action {
        action::PREVIEW => describe_image(broker, &image),
        action::UPLOAD => {
            if image.bucket().owned_url != url {
                back_up_now(broker).await?;
            }
            broker.remote.wants_audit.store(true, Ordering::SeqCst);
            describe_image(broker, &broker.metadata.submit(RequestUploads).await?)
        }
        action::WRITE => {
            back_up_now(broker).await?;
            describe(broker, caller, &*open()?, 0).await?.0
        }
        action::ACCEPT_EMPTY => {
            accept_empty_bucket(broker).await?;
            describe_image(broker, &broker.metadata.committed())
        }
        action::DESCRIBE => describe(broker, caller, &*open()?, request.number).await?.0,
        action::CHECK_RESTORE => {
            let (backup, source) = describe(broker, caller, &*open()?, request.number).await?;
            check_restore(&image, &source)?;
            if caller.is_locked_out_by(&source) {
                return Err(BackupError::LocksOut);
            }
            backup
        }
        action::RESTORE if request.number > 0 => {
            let order =
                RestoreOptions { number: request.number, ignores_damage: request.ignores_damage };
            restore(broker, open()?, order).await?;
            describe_image(broker, &broker.metadata.committed())
        }
        action::VERIFY => {
            let name = TopicIdPartition {
                topic_id: request.topic_id,
                partition: PartitionIndex(request.partition),
            };
            let at = RemotePartition { name, leader_epoch: LeaderEpoch(-1), log: request.log };
            let _turn = broker.remote.inspections.acquire(&caller.owner()).await;
            let broker = Arc::clone(broker);
            let tier = open()?;
            return Arc::clone(&tier).run(async move { verify(&broker, &tier, at).await }).await;
        }
        other => {
            return Err(BackupError::Refused(format!(
                "action {other} is unknown, or needs a number"
            )));
        }
    };
    let is_audited = !broker.remote.wants_audit.load(Ordering::SeqCst)
        && broker.remote.is_audited.load(Ordering::SeqCst);
    Ok(ManageBackupsResponse {
        backup: BackupDescription { url, ..backup },
        is_audited,
        ..Default::default()
    })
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
    let description = BackupDescription {
        number: backup.number,
        owner_id,
        copy_of: backup.copy_of,
        oldest_number: *kept.start(),
        newest_number: *kept.end(),
        written_at_ms: backup.written_at.0,
        age_ms: clock::wall().0.saturating_sub(backup.written_at.0),
        ..describe_image(broker, &image)
    };
    Ok((description, image))
}

fn describe_image(broker: &Broker, image: &MetadataImage) -> BackupDescription {
    let layers = broker.metadata.layers(image);
    let own = broker.metadata.committed();
    let topic = |topic: &Arc<TopicImage>| BackupTopic {
        name: topic.name.to_string(),
        topic_id: topic.id,
        is_internal: topic.is_internal,
        is_tiered: topic.is_tiered(),
        is_upload_disabled: layers.topic_values(&topic.configs).boolean(REMOTE_COPY_DISABLE),
        replication_factor: i16::try_from(topic.replication_factor()).unwrap_or(i16::MAX),
        partitions: topic.partitions.iter().map(|partition| partition.remote).collect(),
    };
    let count = |count: usize| i32::try_from(count).unwrap_or(i32::MAX);
    BackupDescription {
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
