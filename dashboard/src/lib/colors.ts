/** The number of `--series-N` variables in theme.css. */
const SERIES = 8;

export function seriesColor(index: number): string {
  return `var(--series-${Math.max(index, 0) % SERIES})`;
}
