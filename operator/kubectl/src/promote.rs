//! Another node leads.

use std::io::{BufRead, IsTerminal, Write, stderr, stdin};
use std::ops::ControlFlow;
use std::time::Duration;

use jiff::Timestamp;
use pliant_crds::{ForceMode, PliantCluster, PromotionPhase};
use serde_json::json;

use crate::access::Access;
use crate::failure::Failure;
use crate::output::Output;
use crate::waiting::UNSEEN;
use crate::{moment, waiting};

/// What `--help` says more.
pub(crate) const ABOUT_FORCE: &str = "Without --force nothing is lost: the node leads when it has everything. With it, \
                                      what only the old leader has is lost.";

/// A node that is to lead.
#[derive(Debug, clap::Args)]
pub(crate) struct PromoteArgs {
    /// The PliantCluster
    name: String,

    /// The node, such as shop-1; in the mode Quorum none, with --force: databases of which most voters are gone for good
    /// go on
    #[arg(required_unless_present = "force")]
    node: Option<String>,

    /// Do not wait for the old leader: what only it has is lost
    #[arg(long)]
    force: bool,

    /// To force: the process of the old leader has ended. The operator goes on only when Kubernetes confirms that
    #[arg(long, requires = "force", conflicts_with = "accept_split_brain")]
    old_leader_is_gone: bool,

    /// To force: the old leader may go on acknowledging writes, which are lost
    #[arg(long, requires = "force")]
    accept_split_brain: bool,

    /// Do not ask before it is forced
    #[arg(long, requires = "force")]
    yes: bool,

    /// Do not wait until it is done
    #[arg(long)]
    no_wait: bool,

    /// Wait no longer than this; it goes on all the same [default: as long as it takes]
    #[arg(long, value_name = "DURATION", value_parser = moment::length, conflicts_with = "no_wait")]
    timeout: Option<Duration>,
}

impl PromoteArgs {
    fn consent(&self) -> Result<Option<ForceMode>, Failure> {
        match (self.force, self.old_leader_is_gone, self.accept_split_brain) {
            (false, ..) => Ok(None),
            (true, true, _) => Ok(Some(ForceMode::OldLeaderIsGone)),
            (true, _, true) => Ok(Some(ForceMode::AcceptSplitBrain)),
            (true, false, false) => Err(Failure::usage(
                "--force loses what only the old leader has. Say --old-leader-is-gone if its process has ended; else \
                 --accept-split-brain, if it may go on acknowledging writes that are lost",
            )),
        }
    }
}

/// Asks the operator for another leader.
///
/// # Errors
/// Why there is none.
pub(crate) async fn run(args: &PromoteArgs, access: &Access, out: Output) -> Result<(), Failure> {
    let (name, node, consent) = (&args.name, args.node.as_deref(), args.consent()?);
    if let Some(consent) = consent {
        out.note(&losses(&access.cluster(name).await?, node, consent));
        if !args.yes && !is_sure(name)? {
            return out.result("nothing was changed", &json!({"done": "nothing"}));
        }
    }
    // Another moment is another request.
    let request = Timestamp::now().to_string();
    // What is null is removed, which may be there of an earlier request.
    let promotion = json!({"request": request, "node": node, "force": consent});
    let spec = json!({ "promotion": promotion });
    access.edit(name, |_| Ok((spec.clone(), ()))).await?;
    if args.no_wait {
        let text = format!(
            "the operator is asked, as {request}: kubectl pliant status {name} tells what comes of it"
        );
        return out.result(&text, &json!({"done": "asked", "request": request}));
    }
    let look = |cluster: &PliantCluster| progress(cluster, &request);
    let message = waiting::until(access, name, args.timeout, out, look).await?;
    out.result(
        &message,
        &json!({"done": "promoted", "node": node, "message": message}),
    )
}

/// What a force may cost, in words.
fn losses(cluster: &PliantCluster, node: Option<&str>, consent: ForceMode) -> String {
    let Some(node) = node else {
        return "Databases of which most voters are gone go on with what is left: what only the others have is lost."
            .to_owned();
    };
    let status = cluster.status.as_ref();
    let leader = status.and_then(|status| status.leader.as_deref());
    let leader = leader.unwrap_or("the old leader");
    let mut members = status.iter().flat_map(|status| &status.members);
    let behind = match members
        .find(|member| member.name == node)
        .map(|member| member.lag)
    {
        Some(0) => format!("{node} was last seen fewer than 1000 changes behind"),
        Some(lag) => format!("{node} was last seen {lag} changes or more behind"),
        None => format!("nobody knows how far {node} is behind"),
    };
    let split = match consent {
        ForceMode::OldLeaderIsGone => String::new(),
        ForceMode::AcceptSplitBrain => {
            format!(" {leader} may go on acknowledging writes until it is stopped: they are lost too.")
        }
    };
    format!("What only {leader} has is lost: {behind}.{split}")
}

/// Whether somebody says the name of the cluster.
fn is_sure(name: &str) -> Result<bool, Failure> {
    if !stdin().is_terminal() {
        return Err(Failure::usage(
            "nobody can be asked here whether that is meant; add --yes if it is",
        ));
    }
    let ask = || {
        write!(stderr(), "The name of the PliantCluster, to be sure: ")?;
        let mut line = String::new();
        stdin().lock().read_line(&mut line)?;
        Ok(line)
    };
    let said =
        ask().map_err(|error: std::io::Error| Failure::usage(format!("nobody can be asked: {error}")))?;
    Ok(said.trim() == name)
}

/// What has come of a request.
fn progress(cluster: &PliantCluster, request: &str) -> Result<ControlFlow<String, String>, Failure> {
    let asked = cluster.spec.promotion.as_ref();
    if asked.is_none_or(|promotion| promotion.request != request) {
        return Err(Failure::failed(
            "somebody has asked for something else meanwhile, in spec.promotion",
        ));
    }
    let told = cluster
        .status
        .as_ref()
        .and_then(|status| status.promotion.as_ref());
    let Some(told) = told.filter(|promotion| promotion.request == request) else {
        return Ok(ControlFlow::Continue(UNSEEN.to_owned()));
    };
    let message = told.message.clone();
    match told.phase {
        PromotionPhase::Waiting | PromotionPhase::Running => Ok(ControlFlow::Continue(message)),
        PromotionPhase::Done => Ok(ControlFlow::Break(message)),
        PromotionPhase::Refused => Err(Failure::failed(message)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::samples;
    use serde_json::Value;

    fn cluster(asked: &str, status: Value) -> PliantCluster {
        let promotion = json!({"request": asked, "node": "shop-1"});
        samples::cluster(json!({ "promotion": promotion }), status)
    }

    #[test]
    fn what_is_told_of_an_earlier_request_does_not_count() {
        let told = |phase| json!({"promotion": {"request": "b", "phase": phase, "message": "words"}});
        let go_on = |text: &str| ControlFlow::Continue(text.to_owned());
        let look = |status| progress(&cluster("b", status), "b");
        assert_eq!(look(told("Running")).expect("no failure"), go_on("words"));
        assert_eq!(
            look(told("Done")).expect("no failure"),
            ControlFlow::Break("words".to_owned())
        );
        assert_eq!(look(told("Refused")).expect_err("refused").message, "words");
        let earlier = progress(&cluster("c", told("Done")), "c").expect("no failure");
        assert_eq!(earlier, go_on(UNSEEN));
        assert!(
            progress(&cluster("c", told("Running")), "b").is_err(),
            "another request"
        );
    }

    #[test]
    fn what_a_force_may_cost_is_said() {
        let member = |name, role, lag| json!({"name": name, "role": role, "state": "Active", "lag": lag});
        let members = [member("shop-0", "Leader", 0), member("shop-1", "Replica", 10_000)];
        let cluster = cluster("a", json!({"leader": "shop-0", "members": members}));
        assert_eq!(
            losses(&cluster, Some("shop-1"), ForceMode::AcceptSplitBrain),
            "What only shop-0 has is lost: shop-1 was last seen 10000 changes or more behind. shop-0 may go on \
             acknowledging writes until it is stopped: they are lost too."
        );
        let text = losses(&cluster, Some("shop-2"), ForceMode::OldLeaderIsGone);
        assert_eq!(
            text,
            "What only shop-0 has is lost: nobody knows how far shop-2 is behind."
        );
    }
}
