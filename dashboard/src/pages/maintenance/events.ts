import type { Maintenance, Plan } from "../../api/types";
import { clock } from "../../lib/format";

export interface CalendarEvent {
  kind: "window" | "exclusion" | "operation" | "permit";
  title: string;
  /** In milliseconds. An open end is infinite, and a point in time has `start` equal to `end`. */
  start: number;
  end: number;
}

export function toEvents(
  maintenance: Maintenance | null | undefined,
  plan: Plan | null | undefined,
  now: number,
): CalendarEvent[] {
  const events: CalendarEvent[] = [];
  const add = (kind: CalendarEvent["kind"], title: string, start?: string | null, end?: string | null) =>
    events.push({ kind, title, start: start ? Date.parse(start) : now, end: end ? Date.parse(end) : Infinity });
  for (const { from, to, reason } of maintenance?.exclusions ?? []) add("exclusion", reason ?? "Excluded", from, to);
  for (const { opens, closes, windows } of maintenance?.openings ?? [])
    add("window", windows.join(", "), opens, closes);
  for (const { name, nextWindow } of maintenance?.operations ?? []) {
    if (nextWindow) add("operation", name, nextWindow, nextWindow);
  }
  if (plan?.permit) {
    const { notBefore = plan.created, closes } = plan.permit;
    // A permit without a close ends with its plan, so only its start is marked.
    add("permit", `Permit of plan ${plan.id}`, notBefore, closes ?? notBefore);
  }
  return events;
}

/** Midnight in the browser's time zone, `offset` days later. Days are not always 24 hours long. */
export function addDays(day: Date, offset: number): Date {
  return new Date(day.getFullYear(), day.getMonth(), day.getDate() + offset);
}

/** The same day of the month, or the month's last day if it is shorter. */
export function addMonths(day: Date, offset: number): Date {
  const last = new Date(day.getFullYear(), day.getMonth() + offset + 1, 0);
  return new Date(last.getFullYear(), last.getMonth(), Math.min(day.getDate(), last.getDate()));
}

/** Six weeks from the Monday on or before the first of the month. */
export function monthGrid(day: Date): Date[] {
  const first = new Date(day.getFullYear(), day.getMonth(), 1);
  return Array.from({ length: 42 }, (_, index) => addDays(first, index - ((first.getDay() + 6) % 7)));
}

export function eventsOn(events: CalendarEvent[], day: Date): CalendarEvent[] {
  const [from, to] = [day.getTime(), addDays(day, 1).getTime()];
  return events.filter(({ start, end }) => start < to && (end > from || start >= from));
}

/** The part of the event that falls on this day, such as `02:00–05:00`. */
export function hoursOn({ start, end }: CalendarEvent, day: Date): string {
  const [from, to] = [day.getTime(), addDays(day, 1).getTime()];
  if (start === end) return clock(start);
  if (start <= from && end >= to) return "All day";
  return `${clock(Math.max(start, from))}–${end >= to ? "24:00" : clock(end)}`;
}
