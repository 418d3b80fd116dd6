import { Card } from "../../components/card";
import { longDate } from "../../lib/format";
import { type CalendarEvent, hoursOn } from "./events";

const MAX_LISTED = 6;
const KINDS = { window: "Window", exclusion: "Exclusion", operation: "Operation starts", permit: "Rebalance" };

export function Agenda({ day, events }: { day: Date; events: CalendarEvent[] }) {
  // Windows come last, because there can be too many to list.
  const listed = events.toSorted((one, other) => Number(one.kind === "window") - Number(other.kind === "window"));
  return (
    <Card title={longDate(day)}>
      {events.length === 0 && <p class="muted">Nothing is scheduled.</p>}
      {listed.slice(0, MAX_LISTED).map((event, index) => (
        <div key={index} class={`event ${event.kind}`}>
          <strong>{event.title}</strong>
          <small>
            {KINDS[event.kind]} · {hoursOn(event, day)}
          </small>
        </div>
      ))}
      {events.length > MAX_LISTED && <p class="muted">And {events.length - MAX_LISTED} more.</p>}
      <small>Times are in {Intl.DateTimeFormat().resolvedOptions().timeZone}.</small>
    </Card>
  );
}
