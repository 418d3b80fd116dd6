export interface Sample {
  name: string;
  labels: Record<string, string>;
  value: number;
}

export function parseMetrics(text: string): Sample[] {
  return [...text.matchAll(/^(\w+)(?:\{(.*)\})? (\S+)$/gm)].map(([, name = "", labels = "", value]) => ({
    name,
    labels: Object.fromEntries([...labels.matchAll(/(\w+)="((?:[^"\\]|\\.)*)"/g)].map(([, key, text]) => [key, text])),
    value: Number(value),
  }));
}

/** The sum over all labels, or undefined if the metric has no sample. */
export function total(samples: Sample[], name: string): number | undefined {
  const matching = samples.filter((sample) => sample.name === name);
  return matching.length ? matching.reduce((sum, sample) => sum + sample.value, 0) : undefined;
}

/** The cumulative count of a histogram by upper bound, summed over all other labels. */
export function buckets(samples: Sample[], name: string): Map<number, number> {
  const counts = new Map<number, number>();
  for (const { labels, value } of samples.filter((sample) => sample.name === `${name}_bucket`)) {
    const bound = labels.le === "+Inf" ? Infinity : Number(labels.le);
    counts.set(bound, (counts.get(bound) ?? 0) + value);
  }
  return counts;
}

/** Estimates a quantile of the observations between two scrapes. The buckets are exponential, and so is the estimate. */
export function quantile(share: number, earlier: Map<number, number>, later: Map<number, number>): number | undefined {
  const counts = [...later].map(([bound, count]) => ({ bound, count: count - (earlier.get(bound) ?? 0) }));
  counts.sort((one, other) => one.bound - other.bound);
  const rank = share * (counts.at(-1)?.count ?? 0);
  const index = counts.findIndex(({ count }) => count >= rank);
  const [lower, upper] = [counts[index - 1], counts[index]];
  if (rank <= 0 || !upper) return undefined;
  if (!lower) return (upper.bound * rank) / upper.count;
  if (upper.bound === Infinity) return lower.bound;
  return lower.bound * (upper.bound / lower.bound) ** ((rank - lower.count) / (upper.count - lower.count));
}
