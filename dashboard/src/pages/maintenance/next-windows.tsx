import type { Maintenance } from "../../api/types";
import { Badge } from "../../components/badge";
import { Card } from "../../components/card";
import { dateTime, duration } from "../../lib/format";

const MAX_LISTED = 4;

/** The first openings of the month on display. */
export function NextWindows({ openings }: Pick<Maintenance, "openings">) {
  if (openings.length === 0) return null;
  return (
    <Card title="Upcoming">
      {openings.slice(0, MAX_LISTED).map(({ opens, closes, windows }) => {
        const wait = opens ? (Date.parse(opens) - Date.now()) / 1000 : 0;
        return (
          <div key={opens}>
            <div class="row spread">
              <strong class="truncate">{windows.join(", ")}</strong>
              {wait > 0 ? <Badge tone="neutral" label={`in ${duration(wait)}`} /> : <Badge tone="good" label="Open" />}
            </div>
            <small>{opens && wait > 0 ? dateTime(opens) : closes && `Until ${dateTime(closes)}`}</small>
          </div>
        );
      })}
    </Card>
  );
}
