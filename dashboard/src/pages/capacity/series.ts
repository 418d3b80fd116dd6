import type { Capacity } from "../../api/types";

export interface Timeline {
  times: number[];
  data: (number | undefined)[];
  expectedData: (number | undefined)[];
  disk: (number | undefined)[];
  cpu: (number | undefined)[];
  nodes: (number | undefined)[];
}

const MIN_FORECAST_SECONDS = 3600;

/** The history, followed by a forecast that is at most as long, but at least an hour. */
export function timeline({ history, forecast }: Capacity): Timeline {
  const [first, now] = [history[0], history.at(-1)];
  if (!first || !now) return { times: [], data: [], expectedData: [], disk: [], cpu: [], nodes: [] };
  const span = Math.max(now.unixSeconds - first.unixSeconds, MIN_FORECAST_SECONDS);
  const future = forecast.filter(({ seconds }) => seconds <= span);
  return {
    times: [...history.map((it) => it.unixSeconds), ...future.map((it) => now.unixSeconds + it.seconds)].map(
      (seconds) => 1000 * seconds,
    ),
    data: history.map((it) => it.dataBytes),
    expectedData: [
      ...history.map((it) => (it === now ? it.dataBytes : undefined)),
      ...future.map((it) => now.dataBytes + it.bytes),
    ],
    disk: history.map((it) => it.diskPercent),
    cpu: history.map((it) => it.peakCpuPercent),
    nodes: history.map((it) => it.nodes),
  };
}
