import { useEffect, useRef } from "preact/hooks";
import { request, segment } from "../../api/client";
import { Card } from "../../components/card";
import { JsonView } from "../../components/json-view";
import { LoadState } from "../../components/notice";
import { bytes } from "../../lib/format";
import { useResource } from "../../lib/resource";

export function DocumentViewer({ database, collection, id }: { database: string; collection: string; id: string }) {
  const names = [database, collection, id];
  const document = useResource(JSON.stringify(names), async (signal) => {
    const text = await request(`v1/${names.map(segment).join("/")}`, { signal });
    return { text, size: new Blob([text]).size };
  });
  const top = useRef<HTMLDivElement>(null);
  // In a narrow window, the viewer is below the list.
  useEffect(() => {
    if (document.data) top.current?.scrollIntoView({ block: "nearest" });
  }, [document.data]);
  return (
    <Card title={id} extra={document.data && <small>{bytes(document.data.size)}</small>}>
      <LoadState resource={document} />
      <div ref={top}>{document.data && <JsonView text={document.data.text} label="Document" />}</div>
    </Card>
  );
}
