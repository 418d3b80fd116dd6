import type { ComponentChildren } from "preact";
import { useState } from "preact/hooks";
import { number } from "../lib/format";

const PAGE = 50;

interface Props<T> {
  headings: string[];
  /** The headings of right-aligned columns. */
  numeric?: string[];
  items: T[];
  row: (item: T, index: number) => ComponentChildren;
}

export function Table<T>({ headings, numeric = [], items, row }: Props<T>) {
  const [limit, setLimit] = useState(PAGE);
  return (
    <div class="table">
      <table>
        <thead>
          <tr>
            {headings.map((heading) => (
              <th key={heading} scope="col" class={numeric.includes(heading) ? "numeric" : undefined}>
                {heading}
              </th>
            ))}
          </tr>
        </thead>
        <tbody>{items.slice(0, limit).map(row)}</tbody>
      </table>
      {items.length > limit && (
        <button type="button" onClick={() => setLimit(limit + 4 * PAGE)}>
          Show more ({number(items.length - limit)} hidden)
        </button>
      )}
    </div>
  );
}
