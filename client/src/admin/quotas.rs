//! Quotas of clients (KIP-546).

use super::Admin;
use super::call::{ResponseOutcome, check, first_failure};
use crate::error::{AdminError, ErrorContext};
use crate::net::Target;
use varve_protocol::messages::alter_client_quotas::{EntityData, EntryData, OpData};
use varve_protocol::messages::{AlterClientQuotasRequest, DescribeClientQuotasRequest};
use varve_protocol::quota::{QuotaEntity, QuotaKey};

/// One limit of one entity.
#[derive(Debug, Clone, PartialEq)]
#[non_exhaustive]
pub struct Quota {
    /// Whom it limits.
    pub entity: QuotaEntity,
    /// What it limits.
    pub key: QuotaKey,
    /// The limit at each broker, in the unit of the key.
    pub value: f64,
}

impl Admin {
    /// All quotas, in order. Quotas that this client does not know are left out.
    ///
    /// # Errors
    /// The broker's rejection, or a failed request.
    pub async fn describe_quotas(&self) -> Result<Vec<Quota>, AdminError> {
        const WHAT: &str = "describing quotas";
        self.call(
            WHAT,
            Target::Any,
            |_| DescribeClientQuotasRequest::default(),
            |response, _| {
                check(
                    WHAT,
                    response.error_code,
                    response.error_message.as_deref(),
                    ErrorContext::default(),
                )?;
                let mut quotas = Vec::new();
                for entry in response.entries.into_iter().flatten() {
                    let parts =
                        entry.entity.into_iter().map(|part| (part.entity_type, part.entity_name));
                    let Ok(entity) = QuotaEntity::from_wire(parts) else { continue };
                    quotas.extend(entry.values.into_iter().filter_map(|quota| {
                        Some(Quota {
                            entity: entity.clone(),
                            key: QuotaKey::parse(&quota.key)?,
                            value: quota.value.get(),
                        })
                    }));
                }
                quotas.sort_by(|left, right| {
                    (&left.entity, left.key).cmp(&(&right.entity, right.key))
                });
                Ok(ResponseOutcome::Done(quotas))
            },
        )
        .await
    }

    /// Sets quotas of an entity, all or none. `None` removes one. Durable on return.
    ///
    /// # Errors
    /// The broker's rejection, or a failed request.
    pub async fn alter_quotas(
        &self,
        entity: &QuotaEntity,
        values: &[(QuotaKey, Option<f64>)],
    ) -> Result<(), AdminError> {
        const WHAT: &str = "changing quotas";
        let request = |_| {
            let entity = entity.parts().map(|(kind, name)| EntityData {
                entity_type: kind.to_owned(),
                entity_name: name.map(str::to_owned),
            });
            let ops = values.iter().map(|(key, value)| OpData {
                key: key.name().to_owned(),
                value: value.unwrap_or(0.0).into(),
                remove: value.is_none(),
            });
            AlterClientQuotasRequest {
                entries: vec![EntryData { entity: entity.collect(), ops: ops.collect() }],
                validate_only: false,
            }
        };
        self.call(WHAT, Target::Controller, request, |response, _| {
            first_failure(
                WHAT,
                response.entries.iter().map(|entry| (entry.error_code, &entry.error_message)),
                (),
            )
        })
        .await
    }
}
