import type { Move } from "../../api/types";
import { Badge } from "../../components/badge";
import { Card } from "../../components/card";
import { Table } from "../../components/table";
import { bytes, words } from "../../lib/format";
import { badgeOf } from "./tones";

export function Moves({ title, moves }: { title: string; moves: Move[] }) {
  return (
    <Card title={title}>
      <Table
        headings={["Shard", "Change", "Nodes", "Reason", "Size", "State"]}
        numeric={["Size"]}
        items={moves}
        row={row}
      />
    </Card>
  );
}

function row(move: Move, index: number) {
  const shard = `${move.database} ${move.slots?.replace("-", "–") ?? ""}`;
  return (
    <tr key={index}>
      <td>{shard}</td>
      <td>{words(move.step ?? move.kind)}</td>
      <td>{[move.from, move.to].filter(Boolean).join(" → ")}</td>
      <td>{move.step !== "Repack" && words(move.reason)}</td>
      <td class="numeric">{move.bytes > 0 && bytes(move.bytes)}</td>
      <td class="move-state">
        <div class="row">
          <Badge {...badgeOf(move.state)} />
          {move.state === "Copying" && (
            <progress aria-label={`Copying ${shard}`} value={move.bytesMoved} max={move.bytes || 1} />
          )}
        </div>
        {move.message && <small>{move.message}</small>}
      </td>
    </tr>
  );
}
