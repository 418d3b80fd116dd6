//! How many nodes the week's peak and the data need.

use pliantdb_core::admin::capacity::Projection;

use crate::{Input, Resize, percent};

/// Nodes are added only if they bring this part of the relief that an even spread would.
const MIN_EFFICIENCY: f64 = 0.5;
/// If no size meets a target, the smallest one is chosen that comes this close to the best.
const NEARLY_BEST: f64 = 1.1;

/// The disk or the CPU.
struct Resource<'a> {
    /// Completes "… would be at 80%".
    subject: &'static str,
    percent: &'a dyn Fn(&Projection) -> u32,
    target: u32,
    /// What keeps more nodes from helping.
    limit: Option<&'a str>,
}

/// Returns the addition, and why a target is missed nevertheless.
pub(crate) fn decide(input: &Input<'_>) -> (Option<Resize>, Option<String>) {
    let Some((current, usable)) = input.status.projection(input.nodes).zip(input.usable_bytes()) else {
        return (None, None);
    };
    // The projection assumes disks of one size. The planner gives small ones less, so their actual use bounds it.
    let fullest = input
        .largest_disks()
        .map(|disk| disk.used_bytes as f64 / disk.usable_bytes as f64);
    let fullest = if input.has_own_disks() {
        fullest.fold(0.0, f64::max)
    } else {
        0.0
    };
    let (floor, remedy) = input.indivisible_shard().unzip();
    let disk_bytes = |projection: &Projection| projection.disk_bytes.max(floor.unwrap_or(1)) as f64;
    let correction = (fullest * usable as f64 / disk_bytes(current)).min(1.0);
    let factor = input.growth_factor(input.horizon()) * correction;
    let resources = [
        Resource {
            subject: "the fullest disk, with its expected growth,",
            percent: &|projection| percent(disk_bytes(projection) * factor, usable),
            target: input.policy.disk_percent,
            limit: input.status.disk_limit.as_deref().or(remedy.as_deref()),
        },
        Resource {
            subject: "the busiest node's CPU at the week's peak",
            percent: &|projection| projection.cpu_percent,
            target: input.policy.cpu_percent,
            limit: input.status.cpu_limit.as_deref(),
        },
    ];
    let choices = resources
        .iter()
        .filter_map(|resource| Some((resource, resource.choose(input, current, input.policy.max_nodes)?)));
    let choice = choices.max_by_key(|(_, projection)| projection.nodes);
    let resize = choice.map(|(resource, projection)| Resize {
        nodes: projection.nodes,
        growths: Vec::new(),
        reason: format!(
            "scale from {} to {} nodes, because {} is at {}%; it is at {}% afterwards",
            input.nodes,
            projection.nodes,
            resource.subject,
            (resource.percent)(current),
            (resource.percent)(projection)
        ),
    });
    let reached = choice.map_or(current, |(_, projection)| projection);
    let limit = resources
        .iter()
        .find_map(|resource| resource.limit(input, reached));
    (resize, limit)
}

impl Resource<'_> {
    /// `None` if the target is met, or if no further nodes are allowed and useful.
    fn choose<'a>(&self, input: &Input<'a>, from: &Projection, max_nodes: u32) -> Option<&'a Projection> {
        let now = Some((self.percent)(from)).filter(|now| *now > self.target)?;
        let useful = input.status.projections.iter().filter(|projection| {
            let relief = 1.0 - f64::from((self.percent)(projection)) / f64::from(now);
            let even_relief = 1.0 - f64::from(from.nodes) / f64::from(projection.nodes);
            (from.nodes + 1..=max_nodes).contains(&projection.nodes)
                && projection.nodes.is_multiple_of(input.zones.max(1))
                && relief >= MIN_EFFICIENCY * even_relief
        });
        let best = useful.clone().map(self.percent).min()?;
        let goal = if best <= self.target {
            self.target
        } else {
            (f64::from(best) * NEARLY_BEST) as u32
        };
        useful
            .clone()
            .find(|projection| (self.percent)(projection) <= goal)
    }

    fn limit(&self, input: &Input<'_>, reached: &Projection) -> Option<String> {
        let left = Some((self.percent)(reached)).filter(|left| *left > self.target)?;
        let max_nodes = input.policy.max_nodes;
        let is_largest = input.status.projections.last() == Some(reached);
        let cause = match self.choose(input, reached, u32::MAX) {
            Some(larger) if larger.nodes > max_nodes => format!("autoscaling.maxNodes is {max_nodes}"),
            // The next decision continues.
            Some(_) => return None,
            None if is_largest && reached.nodes < max_nodes => return None,
            None => format!(
                "more nodes would not help: {}",
                self.limit.unwrap_or("the planner could not use them")
            ),
        };
        Some(format!("{} stays at {left}%, because {cause}", self.subject))
    }
}
