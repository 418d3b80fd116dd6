//! Replicas apply the same entry at each index, and replicas with the same applied index have the same state.

use std::collections::BTreeMap;

use super::Evidence;

pub(super) fn check(evidence: &Evidence<'_>) -> Result<(), String> {
    if let Some(divergence) = evidence.divergences.first() {
        return Err(divergence.clone());
    }
    for (group, replicas) in evidence.replicas {
        let mut by_index: BTreeMap<u64, (usize, u64)> = BTreeMap::new();
        for (host, applied, digest) in replicas {
            let (other, expected) = *by_index.entry(*applied).or_insert((*host, *digest));
            if expected != *digest {
                return Err(format!(
                    "hosts {other} and {host} both applied group {group} up to index {applied}, but their \
                     states differ"
                ));
            }
        }
    }
    Ok(())
}
