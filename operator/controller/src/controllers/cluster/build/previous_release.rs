//! Releases that the operator of 0.1.2 recorded.
//!
//! Their configuration has the key `awaitFormation`, which later nodes reject. Nodes of 0.1.2 also accept its current name.

use super::pod::CONFIG_VOLUME;
use super::{Release, ValidCluster, config_map};

/// The release with the current name of that key, which every supported image accepts. Other releases are unchanged.
pub fn with_current_keys(cluster: &ValidCluster, recorded: &Release) -> Release {
    let config = recorded.config.replace("awaitFormation:", "awaitBootstrap:");
    let mut template = recorded.template.clone();
    let source = template
        .spec
        .iter_mut()
        .flat_map(|pod| pod.volumes.iter_mut().flatten())
        .find(|volume| volume.name == CONFIG_VOLUME)
        .and_then(|volume| volume.config_map.as_mut());
    if let Some(source) = source {
        source.name = config_map::name(&cluster.name, &config);
    }
    Release { config, template }
}
