import { useState } from "preact/hooks";
import { request, segment } from "../../api/client";
import { Card } from "../../components/card";
import { LoadState } from "../../components/notice";
import { parseExactly } from "../../lib/json";
import { useResource } from "../../lib/resource";
import { href } from "../../lib/route";

const PAGE_SIZE = "25";
const PAGE_BYTES = `${1 << 20}`;
const PREVIEW_LENGTH = 160;

interface Props {
  database: string;
  collection: string;
  prefix: string;
  selected: string | null;
}

export function DocumentList({ database, collection, prefix, selected }: Props) {
  // The cursor of each page after the first, because a listing only continues forwards.
  const [cursors, setCursors] = useState<string[]>([]);
  const after = cursors.at(-1);
  const page = useResource(after ?? "", async (signal) => {
    const query = new URLSearchParams({
      limit: PAGE_SIZE,
      max_bytes: PAGE_BYTES,
      ...(prefix && { prefix }),
      ...(after && { after }),
    });
    const text = await request(`v1/${segment(database)}/${segment(collection)}?${query}`, { signal });
    const { documents, next } = parseExactly<{ documents: { id: string; body: unknown }[]; next?: string }>(text);
    return {
      next,
      rows: documents.map(({ id, body }) => ({ id, preview: JSON.stringify(body).slice(0, PREVIEW_LENGTH) })),
    };
  });
  const next = page.data?.next;
  // A disabled button would lose the keyboard focus.
  const pager = (
    <div class="row">
      <span class="muted">Page {cursors.length + 1}</span>
      <button type="button" aria-disabled={!after} onClick={() => setCursors(cursors.slice(0, -1))}>
        Previous
      </button>
      <button type="button" aria-disabled={!next} onClick={() => next && setCursors([...cursors, next])}>
        Next
      </button>
    </div>
  );
  return (
    <Card title={collection} extra={pager}>
      <LoadState resource={page} />
      {page.data?.rows.length === 0 && <p class="muted">No documents match.</p>}
      <ul class="picker">
        {page.data?.rows.map(({ id, preview }) => (
          <li key={id}>
            <a href={href("documents", { database, collection, prefix, id })} aria-current={id === selected}>
              <strong class="truncate">{id}</strong>
              <code class="truncate muted">{preview}</code>
            </a>
          </li>
        ))}
      </ul>
    </Card>
  );
}
