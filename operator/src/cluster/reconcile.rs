//! One reconciliation, as a sentence: fetch, validate, build, apply, report.

use std::sync::Arc;
use std::time::{Duration, Instant};

use futures::future::join_all;
use k8s_openapi::jiff::Timestamp;
use kube::ResourceExt;
use kube::api::{Patch, PatchParams};
use kube::runtime::controller::Action;
use pliant_crds::{PliantCluster, PliantClusterStatus};
use serde_json::json;

use super::access::Access;
use super::apply::{apply, check_owner};
use super::certificates::{self, Obstacle};
use super::context::Context;
use super::error::{Error, FailureKind, is_not_found, is_unknown_field};
use super::failures::{Failures, Pending, Subject};
use super::fetch::{Observed, fetch};
use super::lookout::Watched;
use super::schedule::Agenda;
use super::status::{status, without_rebalancing};
use super::steering::{self, Situation};
use super::steps::Nodes;
use super::validate::{ValidCluster, validate};
use super::verdict::{ClusterVerdict, Doing, Problem, Verdict};
use super::{
    build, claims, diagnosis, dry_run, events, eviction, machines, members, names, platform, proceed,
    rebalance, rollout, sets, token, topology, windows,
};
use crate::metrics::{Outcome, Verb};

/// How soon to look again while something is on its way that no watch tells of.
const SOON: Duration = Duration::from_secs(2);
/// How soon to look again where a person has to help: no watch tells of volumes.
const STUCK: Duration = Duration::from_secs(15);
/// How soon to look again at a cluster at rest, for what no watch tells of: the Secret may be gone.
const AT_REST: Duration = Duration::from_secs(600);

/// Brings one cluster closer to its spec, when those that have waited longer have had their turn.
///
/// # Errors
/// When the cluster cannot be read, or its status cannot be written; the controller tries again after a pause.
/// A failure of anything in between is reported in the status, and has its own pause.
pub async fn reconcile(cluster: Arc<PliantCluster>, context: Arc<Context>) -> Result<Action, Error> {
    // When the operator stops, those that still wait are left to the next one.
    let Ok(_turn) = context.turns.acquire().await else {
        return Ok(Action::await_change());
    };
    let began = Instant::now();
    let (namespace, name) = (cluster.namespace().unwrap_or_default(), cluster.name_any());
    // Boxed, or each that waits for its turn would have the memory for it already.
    let result = Box::pin(turn(&context, &namespace, &name)).await;
    let outcome = result.as_ref().map_or(Outcome::Error, |(_, outcome)| *outcome);
    context.metrics.reconciled(outcome, began.elapsed());
    result.map(|(action, _)| action)
}

async fn turn(context: &Context, namespace: &str, name: &str) -> Result<(Action, Outcome), Error> {
    // What the watch has brought may be older than the status that was last written.
    let clusters = context.api::<PliantCluster>(namespace);
    let cluster = clusters
        .get_opt(name)
        .await
        .map_err(Error::api(format!("read the PliantCluster {name}")))?;
    let Some(cluster) = cluster.filter(|cluster| cluster.metadata.deletion_timestamp.is_none()) else {
        // Kubernetes removes what the cluster owned; the StatefulSet's retention policy says what becomes of
        // the volumes.
        context.forget(namespace, name);
        return Ok((Action::await_change(), Outcome::Success));
    };
    let (mut observed, access) = tokio::try_join!(fetch(context, &cluster), Access::read(context, &cluster))?;
    observed.diagnosis = diagnosis::diagnose(context, namespace, &observed, Timestamp::now()).await;
    let nodes = Nodes::find(context, &cluster, observed.pods(), &access);
    if let Some(nodes) = &nodes {
        let founded = cluster
            .status
            .as_ref()
            .and_then(|status| status.cluster.as_deref());
        observed.nodes = nodes.standings(founded).await;
    }
    let (verdict, again, outcome) = attempt(context, &cluster, &mut observed, &access, nodes.as_ref()).await;
    if let Some(nodes) = &nodes {
        observed.rebalance = balance(context, &cluster, &observed, nodes, &verdict).await;
    }
    let requeue = observed.rebalance.as_ref().and_then(|report| report.requeue);
    let again = requeue.map_or(again, |requeue| requeue.min(again));
    let has_news = report(context, &cluster, &observed, &verdict).await?;
    look_out(context, &cluster, &observed, nodes);
    // What has just got on may get on further at once.
    let again = match has_news && verdict.is_on_its_way() {
        true => Duration::ZERO,
        false => again,
    };
    Ok((Action::requeue(again), outcome))
}

/// Reconciles topology and rebalancing. Their failures do not delay anything else: the status poller retries them.
async fn balance(
    context: &Context,
    cluster: &PliantCluster,
    observed: &Observed,
    nodes: &Nodes,
    verdict: &Verdict,
) -> Option<rebalance::Report> {
    let topology = match cluster.spec.paused {
        true => Ok(()),
        false => topology::reconcile(context, cluster, observed, nodes).await,
    };
    let mut report = rebalance::reconcile(context, cluster, observed, nodes, verdict).await?;
    if let Err(error) = topology {
        tracing::warn!(cluster = cluster.name_any(), %error, "Cannot set the topology; retrying");
        report.digest = None;
    }
    Some(report)
}

/// Has the cluster looked at while it is at rest.
fn look_out(context: &Context, cluster: &PliantCluster, observed: &Observed, nodes: Option<Nodes>) {
    let (namespace, name) = (cluster.namespace().unwrap_or_default(), cluster.name_any());
    let before = cluster.status.clone().unwrap_or_default();
    match (nodes, steering::account(&observed.nodes)) {
        (Some(nodes), Some(_)) => context.lookout.note(
            &namespace,
            &name,
            Watched {
                client: nodes.client,
                nodes: nodes.addresses.into_values().collect(),
                desired: cluster.spec.mode,
                reported: members::Reported::next(&observed.nodes, cluster.spec.mode, &before),
                rebalance: observed
                    .rebalance
                    .as_ref()
                    .and_then(|report| report.digest.clone()),
            },
        ),
        _ => context.lookout.forget(&namespace, &name),
    }
}

/// Acts, unless the pause after a failure is not over. Gives what came of it, when to look again, and how to count it.
async fn attempt(
    context: &Context,
    cluster: &PliantCluster,
    observed: &mut Observed,
    access: &Access,
    nodes: Option<&Nodes>,
) -> (Verdict, Duration, Outcome) {
    // What was begun is finished also in a pause: pods without a StatefulSet would not come back.
    if cluster.spec.paused && !observed.sets.values().any(|set| set.is_being_remade()) {
        let verdict = Verdict::doing(Doing::Pausing);
        let again = again(&verdict, observed);
        return (verdict, again, Outcome::Success);
    }
    // Before anything else can fail, and while it is not tried again: clients look for the leader by it.
    let labelled = match steering::account(&observed.nodes) {
        Some(status) => proceed::label_pods(context, observed, status).await,
        None => Ok(()),
    };
    let subject = Subject::of(cluster);
    if let Some(pending) = context.failures.pending(&subject, Instant::now()) {
        let labels = labelled.map_err(|error| note_failure(&context.failures_beside, cluster, &error));
        let again = labels.map_or_else(|labels| labels.again.min(pending.again), |()| pending.again);
        return (Verdict::from(&pending), again, Outcome::Pause);
    }
    let failed_beside = context.failures_beside.pending(&subject, Instant::now());
    match act(context, cluster, observed, access, nodes, labelled).await {
        Ok(verdict) => {
            context
                .failures
                .forget(&cluster.namespace().unwrap_or_default(), &cluster.name_any());
            let beside = context.failures_beside.pending(&subject, Instant::now());
            let count = |pending: &Option<Pending>| pending.as_ref().map(|pending| pending.count);
            let outcome = match count(&beside) > count(&failed_beside) {
                true => Outcome::Error,
                false => Outcome::Success,
            };
            let again = match (again(&verdict, observed), beside) {
                (again, Some(beside)) => again.min(beside.again),
                // Its pause is over already.
                (again, None) if matches!(verdict.doing, Doing::Retrying(_)) => again.min(SOON),
                (again, None) => again,
            };
            (verdict, again, outcome)
        }
        Err(error) => {
            let pending = note_failure(&context.failures, cluster, &error);
            (Verdict::from(&pending), pending.again, Outcome::Error)
        }
    }
}

/// Remembers and logs a failure; gives what is remembered, with the pause before the next try.
pub fn note_failure(failures: &Failures, cluster: &PliantCluster, error: &Error) -> Pending {
    let now = Instant::now();
    let pending = failures.note(Subject::of(cluster), error.failure(), now, rand::random());
    let name = format!(
        "{}/{}",
        cluster.namespace().unwrap_or_default(),
        cluster.name_any()
    );
    tracing::warn!(cluster = name, failures = pending.count, retry_in = ?pending.again, "{error}");
    pending
}

/// When to look again.
fn again(verdict: &Verdict, observed: &Observed) -> Duration {
    let is_resize_stuck = !observed.diagnosis.expansions.is_empty();
    if verdict.is_on_its_way() || (observed.growing_claim().is_some() && !is_resize_stuck) {
        return SOON;
    }
    let at_rest = match diagnosis::has_suspects(observed) {
        true => STUCK,
        false => AT_REST,
    };
    let Some(found) = &verdict.cluster else {
        return at_rest;
    };
    // Nobody tells when there is room on a disk again.
    let longest = match verdict.doing == Doing::Blocked || matches!(found.mode, steering::Reached::Missing(_))
    {
        true => STUCK,
        false => at_rest,
    };
    // Exactly when a maintenance window opens or closes.
    let now = Timestamp::now();
    let change = windows::next_change(&found.windows, found.again, now);
    change.map_or(longest, |change| change.min(longest))
}

/// Does what is to be done next, and says what that was.
async fn act(
    context: &Context,
    cluster: &PliantCluster,
    observed: &mut Observed,
    access: &Access,
    nodes: Option<&Nodes>,
    labelled: Result<(), Error>,
) -> Result<Verdict, Error> {
    let mut valid = match validate(cluster, &context.settings) {
        Ok(valid) => valid,
        Err(errors) => {
            // So that it is tried again soon: the leader's Service is needed whatever the spec says.
            if let Err(error) = labelled {
                note_failure(&context.failures_beside, cluster, &error);
            }
            return Ok(Verdict::invalid(errors));
        }
    };
    valid.is_openshift = platform::is_openshift(context).await?;
    for live in observed.sets.values().filter_map(|set| set.stateful_set.as_ref()) {
        check_owner(&valid, "StatefulSet", &live.metadata)?;
    }
    let beside = surround(context, cluster, &valid, observed, labelled).await?;
    token::ensure(context, &valid, access.admin.as_ref()).await?;
    let now = Timestamp::now();
    let issued = certificates::ensure(context, &valid, access.certificate.as_ref(), now).await?;

    let before = cluster.status.clone().unwrap_or_default();
    let mode = members::Reported::next(&observed.nodes, cluster.spec.mode, &before).mode;
    let running = machines::running(context, &valid, &before, observed).await?;
    let plan = steering::plan(&Situation {
        wanted: &valid,
        founded: before.cluster.as_deref(),
        nodes: &observed.nodes,
        volumes: &observed.volumes,
        running: &running,
        promoted: before.promotion.as_ref(),
        mode_changes: mode.map_or(0, |mode| mode.changes),
        now,
    });
    let mut agenda = Agenda::default();
    agenda.waiting.extend(issued.pending);
    agenda.waiting.extend(plan.pending.clone());
    let problem_of_sets = sets::run(context, cluster, &valid, observed, &mut agenda, now).await?;
    let account = steering::account(&observed.nodes);
    let (restart, refusal) = next_restart(context, &valid, observed, &mut agenda, now).await?;
    let problem_of_sets = problem_of_sets.or(refusal);
    let mut proceeded = proceed::next(context, cluster, observed, nodes, &plan, restart, &mut agenda).await?;
    match issued.obstacle {
        Some(Obstacle::Wait(why)) => proceeded.doing = Doing::Changing(why),
        Some(Obstacle::Problem(why)) => proceeded.problem = Some(Problem::NoCertificate(why)),
        None => {}
    }
    // No watch reports when the name is free, or when admission accepts the pod.
    if matches!(problem_of_sets, Some(Problem::NameTaken(_) | Problem::Refused(_)))
        && matches!(proceeded.doing, Doing::Nothing | Doing::Holding)
    {
        proceeded.doing = Doing::Blocked;
    }
    let mut problem_beside = None;
    if let Some(beside) = beside {
        problem_beside = beside.problem;
        if matches!(proceeded.doing, Doing::Nothing | Doing::Holding) {
            proceeded.doing = beside.doing;
        }
    }
    claims::protect(context, &valid, observed).await;
    if let Some(status) = account {
        sets::release_volumes(context, observed, status).await?;
    }
    sets::prune(context, &valid, observed).await?;
    let wrong_windows = Some(&valid.wrong_windows).filter(|wrong| !wrong.is_empty());
    let mode = match (&proceeded.problem, &plan.next) {
        (Some(Problem::ChangeRefused(why)), steering::Next::Do(steering::Step::Mode(_))) => {
            steering::Reached::Missing(vec![why.clone()])
        }
        _ => plan.mode,
    };
    Ok(Verdict {
        doing: proceeded.doing,
        problem: proceeded
            .problem
            .or(problem_of_sets)
            .or(problem_beside)
            .or(wrong_windows.cloned().map(Problem::InvalidSpec)),
        cluster: Some(ClusterVerdict {
            mode,
            promotion: proceeded.promotion,
            windows: windows::report(&valid.schedule, &agenda.waiting, &agenda.begun, &before, now),
            has_windows: valid.schedule.has_windows(),
            again: issued.again,
        }),
    })
}

/// The next step of a rolling restart or an eviction. A pod whose replacement would be refused stays, which is the problem.
pub async fn next_restart<'a>(
    context: &Context,
    valid: &ValidCluster,
    observed: &'a Observed,
    agenda: &mut Agenda,
    now: Timestamp,
) -> Result<(rollout::Next<'a>, Option<Problem>), Error> {
    let account = steering::account(&observed.nodes);
    let next = rollout::next(&observed.sets, account, &valid.schedule, agenda, now);
    if let Some(successor) = eviction::successor(observed) {
        return Ok((rollout::Next::HandOver(successor), None));
    }
    if let rollout::Next::Restart(pod) = next
        && let Some(refusal) = dry_run::check_restart(context, valid, observed, pod).await?
    {
        return Ok((rollout::Next::Nothing, Some(Problem::Refused(refusal))));
    }
    Ok((next, None))
}

/// Sees to what is beside the nodes. What is refused of it, as by a quota for Services, keeps no nodes from being made, and
/// whatever fails of it keeps none that are there from being helped: it has a pause of its own before the next try, and what
/// there is to say of it is given.
async fn surround(
    context: &Context,
    cluster: &PliantCluster,
    valid: &ValidCluster,
    observed: &Observed,
    labelled: Result<(), Error>,
) -> Result<Option<Verdict>, Error> {
    let failures = &context.failures_beside;
    let pending = failures.pending(&Subject::of(cluster), Instant::now());
    if let (Ok(()), Some(pending)) = (&labelled, pending) {
        return Ok(Some(Verdict::from(&pending)));
    }
    let mut errors: Vec<Error> = labelled.err().into_iter().collect();
    errors.extend(apply_surroundings(context, valid, observed).await);
    // What needs a person comes first.
    errors.sort_by_key(|error| match error.failure().kind {
        FailureKind::Refused | FailureKind::NameTaken => 0,
        FailureKind::Passing => 1,
        FailureKind::Waiting => 2,
    });
    let mut sets = observed.sets.values();
    let has_nodes = sets.any(|set| set.stateful_set.is_some() || set.is_being_remade());
    let is_no_refusal = |error: &Error| error.failure().kind != FailureKind::Refused;
    if !has_nodes && let Some(at) = errors.iter().position(is_no_refusal) {
        return Err(errors.swap_remove(at));
    }
    let Some(error) = errors.first() else {
        failures.forget(&valid.namespace, &valid.name);
        return Ok(None);
    };
    Ok(Some(match error.failure().kind {
        // The watch tells when it is gone.
        FailureKind::Waiting => Verdict::doing(Doing::Waiting(error.to_string())),
        _ => Verdict::from(&note_failure(failures, cluster, error)),
    }))
}

/// Applies what changes nothing in a running node: all of it, whatever fails. Gives what has.
async fn apply_surroundings(context: &Context, valid: &ValidCluster, observed: &Observed) -> Vec<Error> {
    let (known, surroundings) = (&observed.known, build::surroundings(valid, &observed.services));
    let (account, budget) = (&surroundings.service_account, &surroundings.pod_disruption_budget);
    let services = surroundings.services.iter();
    let services = services.map(|service| apply(context, valid, known.of(service), service));
    let (account, budget, services) = tokio::join!(
        apply(context, valid, known.of(account), account),
        apply(context, valid, known.of(budget), budget),
        join_all(services)
    );
    let services = services.into_iter().map(|applied| applied.map(drop));
    let applied = [account.map(drop), budget.map(drop)].into_iter().chain(services);
    applied.filter_map(Result::err).collect()
}

/// Writes the status where it has changed, and publishes what has. Tells whether anything has.
async fn report(
    context: &Context,
    cluster: &PliantCluster,
    observed: &Observed,
    verdict: &Verdict,
) -> Result<bool, Error> {
    let endpoint = build::endpoint(cluster, &context.settings.cluster_domain);
    let now = status(cluster, observed, verdict, endpoint, Timestamp::now());
    if cluster.status.as_ref() == Some(&now) {
        return Ok(false);
    }
    let before = cluster.status.clone().unwrap_or_default();
    // The progress of a move changes all the time, and must not cause an immediate reconciliation.
    let reduced = without_rebalancing(&now);
    let has_news = reduced != without_rebalancing(&before);
    let mut written = write_status(context, cluster, &now).await;
    // The installed CRD may predate rebalancing.
    if written.as_ref().is_err_and(is_unknown_field) {
        written = write_status(context, cluster, &reduced).await;
    }
    match written {
        Ok(()) => events::publish_changes(context, cluster, &before, &now).await,
        // It has just been deleted.
        Err(error) if is_not_found(&error) => {}
        Err(error) => return Err(Error::api(format!("report the status of {}", cluster.name_any()))(error)),
    }
    Ok(has_news)
}

async fn write_status(
    context: &Context,
    cluster: &PliantCluster,
    status: &PliantClusterStatus,
) -> kube::Result<()> {
    let api = context.api::<PliantCluster>(&cluster.namespace().unwrap_or_default());
    let name = cluster.name_any();
    let patch = Patch::Apply(json!({
        "apiVersion": "pliantdb.dev/v1alpha1",
        "kind": "PliantCluster",
        "metadata": {"name": name, "uid": cluster.metadata.uid},
        "status": status,
    }));
    context.metrics.wrote(Verb::Patch, "PliantCluster");
    let params = PatchParams::apply(names::FIELD_MANAGER).force();
    api.patch_status(&name, &params, &patch).await.map(drop)
}
