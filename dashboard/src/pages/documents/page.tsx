import { useState } from "preact/hooks";
import { getJson, segment } from "../../api/client";
import { NamePicker, NoDatabase, TextFilter, useDatabases } from "../../components/name-picker";
import { Empty, LoadState } from "../../components/notice";
import { useResource } from "../../lib/resource";
import { navigate } from "../../lib/route";
import type { PageProps } from "..";
import { FindForm } from "./find-form";
import { DocumentList } from "./list";
import type { Search } from "./requests";
import { DocumentViewer } from "./viewer";

interface Description {
  collections: { name: string }[];
}

export function DocumentsPage({ query }: PageProps) {
  const { names, database } = useDatabases(query.get("database"));
  const description = useResource(database || null, (signal) =>
    getJson<Description>(`v1/${segment(database ?? "")}`, signal),
  );
  const [epoch, setEpoch] = useState(0);
  if (!database) return <NoDatabase page="documents" isLoading={database === undefined} />;
  const collections = description.data?.collections.map(({ name }) => name) ?? [];
  const collection = query.get("collection") ?? collections[0] ?? "";
  const [prefix, id] = [query.get("prefix") ?? "", query.get("id")];
  const search = { where: query.get("where") ?? "", sort: query.get("sort") ?? "", budget: query.get("budget") ?? "" };
  const selection = { database, collection, prefix, ...search };
  const reload = () => setEpoch((epoch) => epoch + 1);
  const find = (wanted: Search) => {
    if (!prefix && JSON.stringify(wanted) === JSON.stringify(search)) reload();
    else navigate("documents", { database, collection, ...wanted });
  };
  return (
    <>
      <div class="toolbar">
        <NamePicker
          label="Database"
          value={database}
          names={names}
          onChange={(database) => navigate("documents", { database })}
        />
        <NamePicker
          label="Collection"
          value={collection}
          names={collections}
          onChange={(collection) => navigate("documents", { database, collection })}
        />
        <TextFilter
          key={`${database}/${collection}`}
          label="Id prefix"
          value={prefix}
          placeholder="Prefix, then Enter"
          onChange={(prefix) => navigate("documents", { database, collection, prefix })}
        />
      </div>
      {collection && <FindForm search={search} onFind={find} />}
      <LoadState resource={description} />
      {description.data && !collection && (
        <Empty title="No collections">The database {database} has no documents that you can access.</Empty>
      )}
      {description.data && collection && (
        <div class="columns">
          <DocumentList key={JSON.stringify(selection)} selection={selection} epoch={epoch} selected={id} />
          {id ? (
            <DocumentViewer
              key={`${database}/${collection}/${id}`}
              names={[database, collection, id]}
              onSaved={reload}
            />
          ) : (
            <Empty title="No document selected">Choose one from the list.</Empty>
          )}
        </div>
      )}
    </>
  );
}
