//! Records about users, roles, ACLs and quotas.

use std::sync::Arc;

use varve_protocol::acl::Acl;
use varve_protocol::codec::{Float64, NEVER, Secret, message};
use varve_protocol::quota::{QuotaEntity, QuotaKey};
use varve_protocol::release::ClusterVersion;

use super::kind::RecordKind;
use crate::delta::Delta;
use crate::image::{ApplyError, MetadataImage};
use crate::security_image::User;

message! {
    /// An ACL was created or deleted.
    #[derive(Eq)]
    pub struct AclRecord, versions 0..=0, flexible NEVER {
        acl: Acl = Acl::default(), 0..;
        is_present: bool = true, 0..;
    }

    /// A user has joined or left a role. The names have no prefix.
    #[derive(Eq)]
    pub struct RoleMemberRecord, versions 0..=0, flexible NEVER {
        role: String = String::new(), 0..;
        user: String = String::new(), 0..;
        is_member: bool = true, 0..;
    }

    /// A quota was set or removed.
    #[derive(Eq)]
    pub struct QuotaRecord, versions 0..=0, flexible NEVER {
        entity: QuotaEntity = QuotaEntity::default(), 0..;
        key: QuotaKey = QuotaKey::ProducerByteRate, 0..;
        /// 0 removes the quota.
        value: Float64 = Float64::default(), 0..;
    }

    /// The secret from which brokers derive salts for users that do not exist.
    #[derive(Eq)]
    pub struct SecretRecord, versions 0..=0, flexible NEVER {
        secret: Secret = Secret::default(), 0..;
    }
}

impl RecordKind for AclRecord {
    const KIND: i16 = 20;
    const SINCE: &[ClusterVersion] = &[ClusterVersion::FIRST];

    fn apply(&self, image: &mut MetadataImage, _: &mut Delta) -> Result<(), ApplyError> {
        Arc::make_mut(&mut image.security.acls).set(&self.acl, self.is_present);
        image.security.copied_acls.remove(&self.acl);
        Ok(())
    }
}

impl RecordKind for User {
    const KIND: i16 = 21;
    const SINCE: &[ClusterVersion] = &[ClusterVersion::FIRST];

    fn apply(&self, image: &mut MetadataImage, _: &mut Delta) -> Result<(), ApplyError> {
        let users = Arc::make_mut(&mut image.security.users);
        match self.credentials.is_empty() {
            true => users.remove(&self.name),
            false => users.insert(self.name.clone(), Arc::new(self.clone())),
        };
        Ok(())
    }
}

impl RecordKind for RoleMemberRecord {
    const KIND: i16 = 22;
    const SINCE: &[ClusterVersion] = &[ClusterVersion::FIRST];

    fn apply(&self, image: &mut MetadataImage, _: &mut Delta) -> Result<(), ApplyError> {
        // Leaving a role can end a denial.
        image.history.unlisted_grants_after = image.history.last_id;
        let all = Arc::make_mut(&mut image.security.roles);
        let roles = all.entry(self.user.clone()).or_default();
        match self.is_member {
            true => roles.insert(self.role.clone()),
            false => roles.remove(&self.role),
        };
        if roles.is_empty() {
            all.remove(&self.user);
        }
        Ok(())
    }
}

impl RecordKind for QuotaRecord {
    const KIND: i16 = 23;
    const SINCE: &[ClusterVersion] = &[ClusterVersion::FIRST];

    fn apply(&self, image: &mut MetadataImage, _: &mut Delta) -> Result<(), ApplyError> {
        let quotas = Arc::make_mut(&mut image.security.quotas);
        let key = (self.key, self.entity.clone());
        match self.value.get() > 0.0 {
            true => quotas.insert(key, self.value),
            false => quotas.remove(&key),
        };
        Ok(())
    }
}

impl RecordKind for SecretRecord {
    const KIND: i16 = 24;
    const SINCE: &[ClusterVersion] = &[ClusterVersion::FIRST];

    fn apply(&self, image: &mut MetadataImage, _: &mut Delta) -> Result<(), ApplyError> {
        image.security.secret = self.secret.clone();
        Ok(())
    }
}
