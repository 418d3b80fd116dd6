//! What `pliant-node backups` lists, and what a deletion would lose. Pure.

use jiff::Timestamp;
use serde::Deserialize;

use crate::failure::Failure;

#[derive(Deserialize)]
pub(super) struct Inventory {
    backups: Vec<Backup>,
    archives: Vec<Archive>,
}

#[derive(Deserialize)]
struct Backup {
    #[serde(rename = "backup")]
    id: String,
    time: Timestamp,
    origin: Option<String>,
}

#[derive(Deserialize)]
struct Archive {
    cluster: String,
    /// Oldest first.
    recoverable: Vec<Range>,
}

#[derive(Deserialize)]
struct Range {
    from: Timestamp,
}

impl Inventory {
    pub(super) fn check_known(&self, ids: &[String]) -> Result<(), Failure> {
        match ids
            .iter()
            .find(|id| self.backups.iter().all(|backup| backup.id != **id))
        {
            Some(id) => Err(Failure::usage(format!(
                "the destination has no backup {id:?}; omit --delete to list them"
            ))),
            None => Ok(()),
        }
    }

    /// Every prune also cuts each archive at the oldest remaining backup of its cluster.
    pub(super) fn loss(&self, ids: &[String]) -> Option<String> {
        let remaining = |origin: Option<&String>| {
            let kept = self.backups.iter().filter(|backup| !ids.contains(&backup.id));
            Vec::from_iter(
                kept.filter(|backup| backup.origin.as_ref() == origin)
                    .map(|backup| backup.time),
            )
        };
        let newest = self.backups.iter().find(|backup| {
            ids.contains(&backup.id)
                && remaining(backup.origin.as_ref())
                    .iter()
                    .all(|time| *time < backup.time)
        });
        if let Some(newest) = newest {
            return Some(format!("{} is the newest backup of its cluster", newest.id));
        }
        self.archives.iter().find_map(|archive| {
            let (from, until) = (
                archive.recoverable.first()?.from,
                remaining(Some(&archive.cluster)).into_iter().min()?,
            );
            (from < until)
                .then(|| format!("the times from {from} until {until} would no longer be recoverable"))
        })
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn deletion_reports_the_newest_backup_and_lost_times() {
        let day = |day: u8| format!("2027-01-0{day}T00:00:00Z");
        let backups = [2, 3, 4].map(|id| json!({"backup": id.to_string(), "time": day(id), "origin": "a"}));
        for (archived_from, id, expected) in [
            (2, "3", None),
            (3, "2", None),
            (2, "2", Some("the times from 2027-01-02")),
            (1, "3", Some("the times from 2027-01-01")),
            (2, "4", Some("4 is the newest")),
        ] {
            let archive = json!({"cluster": "a", "recoverable": [{"from": day(archived_from)}]});
            let inventory: Inventory =
                serde_json::from_value(json!({"backups": backups, "archives": [archive]})).expect("a list");
            let loss = inventory.loss(&[id.to_owned()]);
            assert_eq!(
                loss.as_deref()
                    .map(|loss| &loss[..expected.unwrap_or_default().len()]),
                expected
            );
            assert!(
                inventory.check_known(&[id.into()]).is_ok() && inventory.check_known(&["5".into()]).is_err()
            );
        }
    }
}
