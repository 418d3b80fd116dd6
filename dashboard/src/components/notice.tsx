import type { ComponentChildren } from "preact";
import type { Tone } from "../lib/health";
import type { Resource } from "../lib/resource";

export function Notice({ tone = "info", children }: { tone?: Tone; children: ComponentChildren }) {
  return (
    <p class={`notice ${tone}`} role={tone === "bad" ? "alert" : undefined}>
      {children}
    </p>
  );
}

export function Empty({ title, children }: { title: string; children?: ComponentChildren }) {
  return (
    <div class="empty">
      <strong>{title}</strong>
      {children && <p>{children}</p>}
    </div>
  );
}

/** Shows that a resource is loading or has failed, and nothing otherwise. */
export function LoadState({ resource: { data, error } }: { resource: Resource<unknown> }) {
  if (!error) return data === undefined ? <p class="loading muted">Loading…</p> : null;
  if (error.status === 403) return <Empty title="Permission denied">{error.message}</Empty>;
  return (
    <Notice tone="bad">
      {data !== undefined && <strong>This data is out of date. </strong>}
      {error.message}
    </Notice>
  );
}
