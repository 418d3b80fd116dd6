import type { Operation } from "../api/types";
import { dateTime, duration } from "../lib/format";
import { Card } from "./card";
import { DecisionButtons } from "./decision";
import { Table } from "./table";

/** Pending operations of a PliantCluster. */
export function Operations({ operations }: { operations: Operation[] }) {
  if (!operations.length) return null;
  return (
    <Card title="Pending operations">
      <Table
        headings={["Operation", "Reason", "Expected duration", "Start", "Decision"]}
        items={operations}
        row={(operation) => (
          <tr key={operation.name}>
            <td>{operation.name}</td>
            <td>{operation.reason}</td>
            <td>{duration(operation.expectedSeconds)}</td>
            <td>{startOf(operation)}</td>
            <td>
              <DecisionButtons operation={operation.name} />
            </td>
          </tr>
        )}
      />
    </Card>
  );
}

function startOf({ cancelled, message, nextWindow }: Operation): string {
  if (cancelled) return "Cancelled; needs approval";
  return message ?? (nextWindow ? dateTime(nextWindow) : "Never: no window is long enough");
}
