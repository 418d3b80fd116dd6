import type { Health } from "../lib/health";

export function Badge({ tone, label }: Health) {
  return <span class={`badge ${tone}`}>{label}</span>;
}

export function Swatch({ color }: { color: string | undefined }) {
  return <span class="swatch" style={{ "--color": color }} />;
}
