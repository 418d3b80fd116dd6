/** The smallest of 1, 2, 4 or 8 times a power of ten that is at least `value`, so that its quarters are round. */
export function axisMaximum(value: number): number {
  const power = 10 ** Math.floor(Math.log10(value));
  return power * ([1, 2, 4, 8].find((factor) => factor * power >= value) ?? 10);
}

/** Polling pauses in a hidden tab. A line does not bridge such a gap. */
const MAX_GAP_MS = 20_000;

/** The runs of consecutive known values, as pairs of time and value. */
export function runs(times: number[], values: (number | undefined)[], maxGapMs = MAX_GAP_MS): [number, number][][] {
  const result: [number, number][][] = [];
  times.forEach((time, index) => {
    const value = values[index];
    if (value === undefined) return;
    const continues = values[index - 1] !== undefined && time - (times[index - 1] ?? 0) <= maxGapMs;
    if (continues) result.at(-1)?.push([time, value]);
    else result.push([[time, value]]);
  });
  return result;
}
