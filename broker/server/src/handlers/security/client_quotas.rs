//! DescribeClientQuotas and AlterClientQuotas (APIs 48 and 49; KIP-546).

use std::collections::{BTreeMap, HashSet};
use std::sync::Arc;

use varve_controller::{AlterQuotas, QuotaChanges};
use varve_protocol::error_code::ErrorCode;
use varve_protocol::messages::alter_client_quotas::{
    self as alter, AlterClientQuotasRequest, AlterClientQuotasResponse, EntryResult, OpData,
};
use varve_protocol::messages::describe_client_quotas::{
    ComponentData, DescribeClientQuotasRequest, DescribeClientQuotasResponse, EntityData,
    EntryData, ValueData,
};
use varve_protocol::quota::{QuotaEntity, QuotaKey};

use super::items::{ItemResult, finish, invalid, rejected, submit_each};
use crate::broker::Broker;
use crate::handlers::message::message;
use crate::handlers::{HandledBy, Handler, RequestContext};

/// Why a quota filter is invalid.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
enum QuotaFilterError {
    #[error("Unknown match type {0}")]
    MatchType(i8),
    #[error("Invalid empty entity type.")]
    EmptyType,
    #[error("Entity type {0} cannot appear more than once in the filter.")]
    Repeated(String),
    #[error(
        "Invalid entity filter component combination: IP filter component should not be used with user or clientId filter component."
    )]
    Combination,
    #[error("Custom entity types are not supported")]
    CustomType,
}

impl QuotaFilterError {
    fn code(&self) -> ErrorCode {
        match self {
            Self::CustomType => ErrorCode::UnsupportedVersion,
            _ => ErrorCode::InvalidRequest,
        }
    }
}

impl Handler for DescribeClientQuotasRequest {
    const HANDLED_BY: HandledBy = HandledBy::AnyBroker;

    async fn handle(self, broker: &Arc<Broker>, context: &RequestContext) -> Self::Response {
        match check(&self) {
            Ok(()) => DescribeClientQuotasResponse {
                entries: Some(describe(broker, &self)),
                ..Default::default()
            },
            Err(error) => {
                context.note_error(error.code());
                DescribeClientQuotasResponse {
                    error_code: error.code().code(),
                    error_message: message(&error),
                    entries: None,
                    ..DescribeClientQuotasResponse::default()
                }
            }
        }
    }
}

fn check(request: &DescribeClientQuotasRequest) -> Result<(), QuotaFilterError> {
    const MATCH_TYPES: std::ops::RangeInclusive<i8> = 0..=2;
    let mut types = HashSet::new();
    let components = &request.components;
    if let Some(unknown) = components.iter().find(|c| !MATCH_TYPES.contains(&c.match_type)) {
        return Err(QuotaFilterError::MatchType(unknown.match_type));
    }
    for component in components {
        match component.entity_type.as_str() {
            "" => return Err(QuotaFilterError::EmptyType),
            "user" | "client-id" | "ip" => {}
            _ => return Err(QuotaFilterError::CustomType),
        }
        if !types.insert(component.entity_type.as_str()) {
            return Err(QuotaFilterError::Repeated(component.entity_type.clone()));
        }
    }
    if types.contains("ip") && types.len() > 1 {
        return Err(QuotaFilterError::Combination);
    }
    Ok(())
}

fn describe(broker: &Broker, request: &DescribeClientQuotasRequest) -> Vec<EntryData> {
    let image = broker.metadata.load();
    let mut found: BTreeMap<&QuotaEntity, Vec<ValueData>> = BTreeMap::new();
    for ((key, entity), value) in image.security().quotas.iter() {
        let has = |wanted: &ComponentData| {
            entity.parts().any(|(kind, name)| {
                kind == wanted.entity_type
                    && match wanted.match_type {
                        0 => name.is_some() && name == wanted.match_name.as_deref(),
                        1 => name.is_none(),
                        _ => true,
                    }
            })
        };
        let has_no_more = !request.strict || entity.parts().count() == request.components.len();
        if has_no_more && request.components.iter().all(has) {
            found
                .entry(entity)
                .or_default()
                .push(ValueData { key: key.name().to_owned(), value: *value });
        }
    }
    let part = |(kind, name): (&str, Option<&str>)| EntityData {
        entity_type: kind.to_owned(),
        entity_name: name.map(str::to_owned),
    };
    found
        .into_iter()
        .map(|(entity, values)| EntryData { entity: entity.parts().map(part).collect(), values })
        .collect()
}

impl Handler for AlterClientQuotasRequest {
    const HANDLED_BY: HandledBy = HandledBy::Controller;

    async fn handle(self, broker: &Arc<Broker>, context: &RequestContext) -> Self::Response {
        let Self { entries, validate_only } = self;
        let changes: Vec<_> = entries.iter().map(parse).collect();
        let outcomes = submit_each(broker, context, changes.clone(), |entities| AlterQuotas {
            entities,
            validate_only,
        })
        .await;
        let results =
            entries.into_iter().zip(changes).zip(outcomes).map(|((entry, change), outcome)| {
                let change = change.ok().filter(|_| !validate_only).map(|(entity, values)| {
                    let values = values.iter().map(|(key, value)| {
                        format!("{}={}", key.name(), value.unwrap_or(f64::INFINITY))
                    });
                    format!("set the quotas of {entity}: {}", values.collect::<Vec<_>>().join(", "))
                });
                let (error_code, error_message) =
                    finish(context, outcome.and_then(|result| result.map_err(rejected)), change);
                EntryResult { error_code, error_message, entity: entry.entity }
            });
        AlterClientQuotasResponse {
            entries: results.collect(),
            ..AlterClientQuotasResponse::default()
        }
    }
}

fn parse(entry: &alter::EntryData) -> ItemResult<QuotaChanges> {
    let parts =
        entry.entity.iter().map(|part| (part.entity_type.clone(), part.entity_name.clone()));
    let value = |op: &OpData| {
        let key = QuotaKey::parse(&op.key).ok_or_else(|| invalid("unknown quota key"))?;
        Ok((key, (!op.remove).then(|| op.value.get())))
    };
    Ok((
        QuotaEntity::from_wire(parts).map_err(invalid)?,
        entry.ops.iter().map(value).collect::<ItemResult<_>>()?,
    ))
}
