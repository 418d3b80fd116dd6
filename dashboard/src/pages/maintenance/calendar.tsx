import { useLayoutEffect, useRef } from "preact/hooks";
import { count, longDate } from "../../lib/format";
import { addDays, addMonths, type CalendarEvent, eventsOn, hoursOn, monthGrid } from "./events";

const WEEKDAYS = ["Mon", "Tue", "Wed", "Thu", "Fri", "Sat", "Sun"];

const KEYS: Record<string, (day: Date) => Date> = {
  ArrowLeft: (day) => addDays(day, -1),
  ArrowRight: (day) => addDays(day, 1),
  ArrowUp: (day) => addDays(day, -7),
  ArrowDown: (day) => addDays(day, 7),
  PageUp: (day) => addMonths(day, -1),
  PageDown: (day) => addMonths(day, 1),
};

interface Props {
  selected: Date;
  events: CalendarEvent[];
  onSelect: (day: Date) => void;
}

/** The month of the selected day. It is one tab stop, and the arrow keys move within it. */
export function Calendar({ selected, events, onSelect }: Props) {
  const [current, movedByKey] = [useRef<HTMLButtonElement>(null), useRef(false)];
  useLayoutEffect(() => {
    if (movedByKey.current) current.current?.focus();
    movedByKey.current = false;
  });
  const move = (event: KeyboardEvent) => {
    const step = KEYS[event.key];
    if (!step || event.altKey || event.ctrlKey || event.metaKey) return;
    event.preventDefault();
    movedByKey.current = true;
    onSelect(step(selected));
  };
  const today = addDays(new Date(), 0).getTime();
  return (
    <div class="calendar">
      {WEEKDAYS.map((name) => (
        <div key={name} class="weekday" aria-hidden="true">
          {name}
        </div>
      ))}
      {monthGrid(selected).map((day) => {
        const [isSelected, ofDay] = [day.getTime() === selected.getTime(), eventsOn(events, day)];
        return (
          <button
            key={day.getTime()}
            ref={isSelected ? current : null}
            type="button"
            class={day.getMonth() === selected.getMonth() ? "day" : "day outside"}
            tabIndex={isSelected ? 0 : -1}
            aria-label={`${longDate(day)}, ${count(ofDay.length, "event")}`}
            aria-pressed={isSelected}
            aria-current={day.getTime() === today ? "date" : undefined}
            onClick={() => onSelect(day)}
            onKeyDown={move}
          >
            <span class="date">{day.getDate()}</span>
            {summarize(ofDay, day)}
          </button>
        );
      })}
    </div>
  );
}

/** One line per kind of event, because a window can open hundreds of times a day. */
function summarize(events: CalendarEvent[], day: Date) {
  return [...new Set(events.map(({ kind }) => kind))].map((kind) => {
    const [first, ...others] = events.filter((event) => event.kind === kind);
    const label = first && (kind === "window" ? hoursOn(first, day) : first.title);
    return (
      <span key={kind} class={`event ${kind}`}>
        {others.length ? count(others.length + 1, kind) : label}
      </span>
    );
  });
}
