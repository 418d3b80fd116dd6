import type { ComponentChildren } from "preact";

interface Props {
  title: string;
  /** Shown beside the title. */
  extra?: ComponentChildren;
  children: ComponentChildren;
}

export function Card({ title, extra, children }: Props) {
  return (
    <section class="card" aria-label={title}>
      <header>
        <h2>{title}</h2>
        {extra}
      </header>
      {children}
    </section>
  );
}

export function Stats({ items }: { items: [label: string, value: string, detail?: string][] }) {
  return (
    <dl class="stats">
      {items.map(([label, value, detail]) => (
        <div key={label}>
          <dt>{label}</dt>
          <dd class="value">{value}</dd>
          {detail && <dd class="muted">{detail}</dd>}
        </div>
      ))}
    </dl>
  );
}
