//! A rollout as the cluster's records store it, with the owner key's signature over its plan.
//!
//! ```text
//! {"rollout":{"plan":PLAN, …},"signature":[…]}
//! ```
//! The signature covers the bytes of `PLAN`, and every member passes them on unchanged. Serialising the parsed plan again
//! would give other bytes if the author's version has other fields.
use dwcp_cluster::{OwnerKey, Records, Roster};
use dwcp_orchestration::rollout::Rollout;
use serde::de::IgnoredAny;
use serde::{Deserialize, Serialize};

/// Each member has at most one record in this table, with the last state that it decided.
pub(crate) const TABLE: &str = "rollouts";
/// The key of each member's record. The table's other records belong to releases.
pub(crate) const KEY: &str = "current";

/// A rollout whose plan the holder of the owner key has approved. One member alone must not change others' settings.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct Signed {
    pub(crate) rollout: Rollout,
    /// Empty outside a cluster.
    signature: Vec<u8>,
    /// The signed bytes. Only the state directory has this field, and not if version 0.2.0 wrote it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    plan_json: Option<String>,
}

impl Signed {
    /// A rollout outside a cluster.
    pub(crate) fn unsigned(rollout: Rollout) -> Self {
        Self { rollout, signature: Vec::new(), plan_json: None }
    }

    pub(crate) fn new(rollout: Rollout, key: &OwnerKey, cluster: &[u8; 32]) -> Self {
        let plan_json = serde_json::to_string(&rollout.plan).unwrap_or_default();
        let signature = key.sign(cluster, DOMAIN, plan_json.as_bytes()).to_vec();
        Self { rollout, signature, plan_json: Some(plan_json) }
    }

    /// The same plan in a later state.
    pub(crate) fn with_state(self, rollout: Rollout) -> Self {
        Self { rollout, ..self }
    }

    /// The valid record with the highest precedence.
    pub(crate) fn newest(records: &Records, roster: &Roster) -> Option<Self> {
        let mut candidates = Vec::from_iter(
            records.with_prefix(TABLE, KEY).filter_map(|record| Self::from_record(&record.value)),
        );
        candidates.sort_by_key(|signed| std::cmp::Reverse(signed.rollout.precedence()));
        candidates.into_iter().find(|signed| signed.is_signed_by_owner(roster))
    }

    fn is_signed_by_owner(&self, roster: &Roster) -> bool {
        let plan_json = self.plan_json.as_deref().unwrap_or_default();
        let signature = self.signature.as_slice().try_into();
        signature.is_ok_and(|signature| roster.is_signed_by_owner(DOMAIN, plan_json.as_bytes(), signature))
    }

    /// The parser rejects a second `plan` or `rollout`, so the parsed plan is the one whose bytes are verified.
    fn from_record(record: &[u8]) -> Option<Self> {
        let record = std::str::from_utf8(record).ok()?;
        let (plan_json, _) = split_plan(record)?;
        let parsed: Self = serde_json::from_str(record).ok()?;
        parsed.rollout.is_valid().then(|| Self { plan_json: Some(plan_json.to_owned()), ..parsed })
    }

    pub(crate) fn to_record(&self) -> Vec<u8> {
        let record = serde_json::to_string(&Self { plan_json: None, ..self.clone() }).unwrap_or_default();
        match (&self.plan_json, split_plan(&record)) {
            (Some(plan_json), Some((_, rest))) => [PREFIX, plan_json, rest].concat().into_bytes(),
            // Version 0.2.0 verified and stored this rollout, so its plan serialises to the signed bytes.
            _ => record.into_bytes(),
        }
    }
}

/// Returns the plan's JSON and the text that follows it.
fn split_plan(record: &str) -> Option<(&str, &str)> {
    let text = record.strip_prefix(PREFIX)?;
    let mut values = serde_json::Deserializer::from_str(text).into_iter::<IgnoredAny>();
    values.next()?.ok()?;
    text.split_at_checked(values.byte_offset())
}

/// The domain of the owner key's signature.
const DOMAIN: &str = "rollout plan";
const PREFIX: &str = r#"{"rollout":{"plan":"#;

#[cfg(test)]
mod tests {
    use dwcp_orchestration::rollout::{Profile, RolloutPlan};

    use super::*;

    #[test]
    fn the_signed_bytes_of_a_plan_are_verified_and_passed_on() {
        let key: OwnerKey = "x".repeat(32).parse().unwrap();
        let roster = Roster { owner_key: Some(key.public()), ..Roster::default() };
        let is_valid = |record: &str| {
            Signed::from_record(record.as_bytes()).is_some_and(|signed| signed.is_signed_by_owner(&roster))
        };
        let profile = Profile::named("v3").unwrap();
        let plan =
            RolloutPlan { id: 1, profile, changes: Default::default(), members: vec![], started_ms: 5 };
        let own = Signed::new(Rollout::start(plan, "paris"), &key, &roster.cluster);
        let released = serde_json::to_string(&Signed { plan_json: None, ..own.clone() }).unwrap();
        assert_eq!(own.to_record(), released.as_bytes(), "version 0.2.0 writes the same record");
        assert!(is_valid(&released));

        // A later version has signed a plan with another field.
        let later = own.plan_json.as_ref().unwrap().replacen('{', r#"{"later":true,"#, 1);
        let signature = key.sign(&roster.cluster, DOMAIN, later.as_bytes()).to_vec();
        let record = Signed { signature, plan_json: Some(later), ..own.clone() }.to_record();
        let stored = serde_json::to_vec(&Signed::from_record(&record).unwrap()).unwrap();
        let passed_on = serde_json::from_slice::<Signed>(&stored).unwrap().to_record();
        assert!(passed_on == record && is_valid(std::str::from_utf8(&record).unwrap()));

        let other = own.plan_json.unwrap().replace(r#""id":1"#, r#""id":2"#);
        for forged in [
            released.replace(r#""id":1"#, r#""id":2"#),
            released.replace(r#""id":1"#, r#""id":1,"later":true"#),
            released.replace(r#","revision""#, &format!(r#","plan":{other},"revision""#)),
        ] {
            assert!(!is_valid(&forged), "{forged}");
        }
    }
}
