//! Chooses the holders that a fetch reads from, and explains why a fetch cannot complete.
use super::catalog::{DataSet, RecordedCopy};
use super::view::{SILENT_MS, View};

/// Why none of a fetch's sources can supply the whole data set at present.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Obstacle {
    /// Names the damaged files and the unreachable holders.
    pub text: String,
    /// Whether a source may still supply the rest, because it may return or is being repaired.
    pub is_temporary: bool,
}

impl View {
    /// The other members that have pieces of a data set, those with a reachable and intact copy first. An unreachable
    /// holder is included, because it may return while the others fail.
    pub fn fetch_sources<'a>(&self, set: &'a DataSet, reader: &str) -> Vec<&'a str> {
        let mut copies: Vec<&RecordedCopy> =
            set.copies.iter().filter(|copy| set.has_pieces(copy) && copy.holder != reader).collect();
        copies.sort_by_key(|copy| {
            (!self.is_heard(&copy.holder, SILENT_MS), !set.is_genuine(copy), set.distrust_of(&copy.holder))
        });
        copies.into_iter().map(|copy| copy.holder.as_str()).collect()
    }

    /// What keeps `reader` from fetching the whole data set from `sources`; `None` if one of them can supply it.
    pub fn fetch_obstacle(&self, set: &DataSet, reader: &str, sources: &[&str]) -> Option<Obstacle> {
        let intact = self.sources(set);
        if intact.iter().any(|holder| sources.contains(holder)) {
            return None;
        }
        let mut reasons = Vec::new();
        let mut is_temporary = false;
        for source in sources {
            let Some(copy) = set.copy_at(source) else {
                reasons.push(format!("{source} has no copy any more"));
                continue;
            };
            if let Some(damage) = &copy.record.damage {
                reasons.push(format!("the copy on {source} is damaged: {}", damage.text));
            }
            if !self.is_heard(source, SILENT_MS) {
                reasons.push(format!("{source} is unreachable"));
                is_temporary = true;
            }
            let mut repairs = self.incoming(set).filter(|transfer| !transfer.is_stalled);
            is_temporary |= repairs.any(|transfer| transfer.target.as_deref() == Some(*source));
        }
        // The sources of an order are fixed, so only a new fetch can use a copy that was made since.
        if let Some(holder) = intact.iter().find(|holder| **holder != reader) {
            reasons.push(format!("{holder} has an intact copy now, so fetch the data set again"));
            is_temporary = false;
        }
        Some(Obstacle { text: reasons.join("; "), is_temporary })
    }
}
