import assert from "node:assert/strict";
import { test } from "node:test";
import { addMonths, type CalendarEvent, eventsOn, monthGrid } from "../../src/pages/maintenance/events";

process.env.TZ = "Europe/Berlin";

test("a month starts on a Monday, and its days start at midnight across a change of the clocks", () => {
  const grid = monthGrid(new Date(2026, 2, 15));
  assert.deepEqual([grid[0], grid[41]], [new Date(2026, 1, 23), new Date(2026, 3, 5)]);
  assert.ok(grid.every((day) => day.getHours() === 0));
  assert.deepEqual(addMonths(new Date(2027, 0, 31), 1), new Date(2027, 1, 28));
});

test("an event appears on each day that it covers, but not on the day that it ends at midnight", () => {
  const days = (start: Date, end: Date) => {
    const event: CalendarEvent = { kind: "window", title: "", start: start.getTime(), end: end.getTime() };
    return monthGrid(start)
      .filter((day) => eventsOn([event], day).length)
      .map((day) => day.getDate());
  };
  assert.deepEqual(days(new Date(2027, 0, 8, 23), new Date(2027, 0, 10)), [8, 9]);
  assert.deepEqual(days(new Date(2027, 0, 8), new Date(2027, 0, 8)), [8]);
});
