import type { Cluster, Plan } from "../../api/types";
import { Badge } from "../../components/badge";
import { Card } from "../../components/card";
import { Monitored, NeedsCluster } from "../../components/monitored";
import { Empty, Notice } from "../../components/notice";
import { Table } from "../../components/table";
import { bytes, dateTime } from "../../lib/format";
import type { PageProps } from "..";
import { Comparison } from "./comparison";
import { Moves } from "./moves";
import { Summary } from "./summary";
import { badgeOf } from "./tones";

const WITHOUT_PLAN = {
  Unavailable: "Rebalancing is unavailable",
  Inactive: "Rebalancing needs quorum mode",
  Waiting: "The planner is waiting",
  Planned: "Required moves are pending",
  Balanced: "The cluster is balanced",
  Blocked: "Some shards are blocked",
};

export function RebalancePage({ monitor }: PageProps) {
  return (
    <Monitored monitor={monitor}>
      {monitor.cluster ? (
        <Rebalancing cluster={monitor.cluster} />
      ) : (
        <NeedsCluster monitor={monitor} subject="rebalancing plans" />
      )}
    </Monitored>
  );
}

function Rebalancing({ cluster: { rebalance, shards } }: { cluster: Cluster }) {
  if (!rebalance) return <Empty title="The plan is unknown">No meta leader responds.</Empty>;
  const { plan, requiredMoves, history } = rebalance;
  return (
    <>
      {rebalance.blocked.map(({ database, message }, index) => (
        <Notice key={index} tone="warning">
          <strong>{database}</strong> is blocked: {message}
        </Notice>
      ))}
      {!plan &&
        rebalance.warnings?.map((warning) => (
          <Notice key={warning} tone="warning">
            {warning}
          </Notice>
        ))}
      {plan ? (
        <>
          <Summary plan={plan} rebalance={rebalance} />
          <Comparison plan={plan} shards={shards} />
          <Moves title="Steps" moves={plan.moves} />
        </>
      ) : (
        <Empty title={WITHOUT_PLAN[rebalance.state]}>{rebalance.state !== "Balanced" && rebalance.message}</Empty>
      )}
      {requiredMoves.length > 0 && <Moves title="Required moves" moves={requiredMoves} />}
      {history.length > 0 && (
        <Card title="Earlier plans">
          <Table
            headings={["Plan", "Created", "Purpose", "Copied", "Result"]}
            numeric={["Copied"]}
            items={history.toReversed()}
            row={historyRow}
          />
        </Card>
      )}
    </>
  );
}

function historyRow(plan: Plan) {
  return (
    <tr key={plan.id}>
      <td>{plan.id}</td>
      <td>{dateTime(plan.created)}</td>
      <td>
        {plan.reason}
        {plan.message && <small>{plan.message}</small>}
      </td>
      <td class="numeric">{bytes(plan.bytesMoved)}</td>
      <td>
        <Badge {...badgeOf(plan.phase)} />
      </td>
    </tr>
  );
}
