import type { Plan, Rebalance } from "../../api/types";
import { Badge } from "../../components/badge";
import { Card, Stats } from "../../components/card";
import { DecisionButtons } from "../../components/decision";
import { Notice } from "../../components/notice";
import { bytes, dateTime, duration } from "../../lib/format";
import { useMaintenance } from "../../lib/maintenance";
import { badgeOf } from "./tones";

const AUTOMATIC_BANDWIDTH = 2 ** 40;

export function Summary({ plan, rebalance }: { plan: Plan; rebalance: Rebalance }) {
  const done = plan.moves.filter((move) => move.state === "Done").length;
  // Splits, merges and leader transfers copy nothing.
  const progress = plan.bytesTotal ? plan.bytesMoved / plan.bytesTotal : done / Math.max(plan.moves.length, 1);
  const { data: maintenance } = useMaintenance();
  const operation =
    maintenance === null ? `${plan.id}` : maintenance?.operations.find((it) => it.kind === "Rebalance")?.name;
  const { bandwidth } = rebalance.settings;
  const limit = bandwidth >= AUTOMATIC_BANDWIDTH ? "automatic" : `${bytes(bandwidth)}/s`;
  return (
    <Card
      title={`Plan ${plan.id}`}
      extra={
        <span role="status">
          <Badge {...badgeOf(plan.phase)} />
        </span>
      }
    >
      <p>
        {plan.reason}. <span class="muted">{schedule(plan, rebalance)}</span>
      </p>
      {plan.capacity && (
        <p>
          Expected: <strong>{plan.capacity.expectedGain.toFixed(1)} times the capacity</strong> at last week's peak;
          limited by {plan.capacity.limitedBy.toLowerCase()}.
        </p>
      )}
      {plan.message && <Notice tone="warning">{plan.message}</Notice>}
      {plan.id === rebalance.plan?.id &&
        rebalance.warnings?.map((warning) => (
          <Notice key={warning} tone="warning">
            {warning}
          </Notice>
        ))}
      {operation && <DecisionButtons key={operation} operation={operation} />}
      <div class="row">
        <progress aria-label="Progress of the plan" value={progress} />
        <strong class="numeric">{Math.floor(100 * progress)}%</strong>
      </div>
      <Stats
        items={[
          ["Copied", bytes(plan.bytesMoved), `of ${bytes(plan.bytesTotal)}`],
          ["Steps done", `${done}`, `of ${plan.moves.length}`],
          ["Transfer rate", `${bytes(rebalance.bytesPerSecond)}/s`, `Limit ${limit}`],
          ["Remaining", duration(plan.remainingSeconds), "Expected running time"],
        ]}
      />
    </Card>
  );
}

function schedule({ permit, phase }: Plan, { settings }: Rebalance): string {
  if (phase === "Cancelled") return "It moves nothing until it is approved again.";
  if (!permit) return settings.approval === "Manual" ? "It waits for an approval or a maintenance window." : "";
  const from = permit.notBefore ? ` from ${dateTime(permit.notBefore)}` : "";
  const until = permit.closes ? ` until ${dateTime(permit.closes)}` : "";
  return from || until ? `Permitted${from}${until}.` : "Approved without a time limit.";
}
