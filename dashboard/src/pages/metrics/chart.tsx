import { useState } from "preact/hooks";
import { Swatch } from "../../components/badge";
import { Card } from "../../components/card";
import { clockWithSeconds, UNKNOWN } from "../../lib/format";
import { axisMaximum, runs } from "./geometry";

interface Props {
  title: string;
  caption: string;
  times: number[];
  series: { name: string; color: string; values: (number | undefined)[] }[];
  format: (value: number) => string;
  /** The least value at the top of the axis. */
  floor: number;
  /** The index of the time that the legend shows by default. It is the last, unless a forecast follows. */
  present?: number;
  formatTime?: (time: number) => string;
  maxGapMs?: number;
}

const MIN_SPAN_MS = 60_000;

/** A line chart. An invisible slider covers it, so that the keyboard can select a point like the pointer does. */
export function Chart(props: Props) {
  const { title, caption, times, series, format, floor, maxGapMs } = props;
  const { present = times.length - 1, formatTime = clockWithSeconds } = props;
  const [cursorTime, setCursorTime] = useState<number>();
  const end = times.at(-1) ?? Date.now();
  const start = Math.min(times[0] ?? end, end - MIN_SPAN_MS);
  const top = axisMaximum(
    Math.max(floor, ...series.map(({ values }) => Math.max(...values.map((value) => value ?? 0)))),
  );
  const x = (time: number) => (100 * (time - start)) / (end - start);
  const y = (value: number) => 100 - (100 * value) / top;
  const index = cursorTime === undefined ? present : times.findIndex((time) => time >= cursorTime);
  const shownTime = times[index];
  const reading = (values: (number | undefined)[]) => (values[index] === undefined ? UNKNOWN : format(values[index]));
  const readings = series.map(({ name, values }) => `${name} ${reading(values)}`).join(", ");
  const follow = (event: PointerEvent) => {
    const { left, width } = (event.currentTarget as Element).getBoundingClientRect();
    setCursorTime(Math.min(start + ((event.clientX - left) / width) * (end - start), end));
  };

  return (
    <Card title={title} extra={<small>{caption}</small>}>
      <div class="chart">
        <div class="y-axis" aria-hidden="true">
          {[1, 0.75, 0.5, 0.25, 0].map((share) => (
            <span key={share}>{format(top * share)}</span>
          ))}
        </div>
        <div class="plot" onPointerMove={follow} onPointerLeave={() => setCursorTime(undefined)}>
          <svg viewBox="0 0 100 100" preserveAspectRatio="none" aria-hidden="true">
            <path class="grid" d="M0 0H100M0 25H100M0 50H100M0 75H100M0 100H100" />
            {series.map(({ name, color, values }) => (
              <g key={name} style={{ color }}>
                {runs(times, values, maxGapMs).map((run, key) => {
                  const line = `M${run.map(([time, value]) => `${x(time)} ${y(value)}`).join("L")}h0`;
                  return (
                    <g key={key}>
                      {series.length <= 2 && <path class="area" d={`${line}V100H${x(run[0]?.[0] ?? 0)}`} />}
                      <path class="line" d={line} />
                    </g>
                  );
                })}
              </g>
            ))}
            {cursorTime !== undefined && shownTime && <path class="cursor" d={`M${x(shownTime)} 0V100`} />}
          </svg>
          {times.length < 2 && <span class="placeholder muted">Collecting samples…</span>}
          <input
            type="range"
            aria-label={`${title} over time`}
            aria-valuetext={shownTime ? `${formatTime(shownTime)}: ${readings}` : "No samples"}
            max={Math.max(times.length - 1, 0)}
            value={Math.max(index, 0)}
            onFocus={() => setCursorTime(end)}
            onInput={(event) => setCursorTime(times[event.currentTarget.valueAsNumber])}
            onBlur={() => setCursorTime(undefined)}
          />
        </div>
        <div class="x-axis" aria-hidden="true">
          {[start, (start + end) / 2, end].map((time, key) => (
            <span key={key}>{formatTime(time)}</span>
          ))}
        </div>
      </div>
      <div class="legend">
        {series.map(({ name, color, values }) => (
          <span key={name}>
            <Swatch color={color} />
            {name} <strong>{reading(values)}</strong>
          </span>
        ))}
        {cursorTime !== undefined && shownTime && <span class="muted">at {formatTime(shownTime)}</span>}
      </div>
    </Card>
  );
}
