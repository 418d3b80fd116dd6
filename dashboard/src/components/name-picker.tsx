import type { TargetedSubmitEvent } from "preact";
import { useEffect, useRef } from "preact/hooks";
import { getJson } from "../api/client";
import { useResource } from "../lib/resource";
import { navigate } from "../lib/route";
import { Empty, LoadState } from "./notice";

interface Props {
  label: string;
  value: string;
  /** Absent if the caller cannot list the names, and must type one. */
  names: string[] | undefined;
  onChange: (name: string) => void;
}

export function NamePicker({ label, value, names, onChange }: Props) {
  if (!names) return <TextFilter label={label} value={value} placeholder="Name, then Enter" onChange={onChange} />;
  return (
    <label class="field">
      <span>{label}</span>
      <select aria-label={label} value={value} onChange={(event) => onChange(event.currentTarget.value)}>
        {[...new Set([...names, value])].map((name) => (
          <option key={name}>{name}</option>
        ))}
      </select>
    </label>
  );
}

/** A text field that reports its value on Enter. */
export function TextFilter({ label, value, placeholder, onChange }: Omit<Props, "names"> & { placeholder: string }) {
  const input = useRef<HTMLInputElement>(null);
  // The value also changes with the browser's history.
  useEffect(() => {
    if (input.current) input.current.value = value;
  }, [value]);
  const submit = (event: TargetedSubmitEvent<HTMLFormElement>) => {
    event.preventDefault();
    onChange(String(new FormData(event.currentTarget).get("text")));
  };
  return (
    <form onSubmit={submit}>
      <label class="field">
        <span>{label}</span>
        <input
          ref={input}
          name="text"
          defaultValue={value}
          placeholder={placeholder}
          autocomplete="off"
          spellcheck={false}
        />
      </label>
    </form>
  );
}

/** The database names, and the selected one: `requested`, or else the first. It is absent while they load, and empty if
 * the caller cannot list them. */
export function useDatabases(requested: string | null): { names?: string[]; database?: string } {
  const { data, error } = useResource("databases", (signal) => getJson<{ databases: string[] }>("v1", signal));
  if (!data && !error) return {};
  return { names: data?.databases, database: requested ?? data?.databases[0] ?? (data ? "default" : "") };
}

/** What a page shows until `useDatabases` has a database. */
export function NoDatabase({ page, isLoading }: { page: string; isLoading: boolean }) {
  if (isLoading) return <LoadState resource={{}} />;
  return (
    <>
      <div class="toolbar">
        <NamePicker label="Database" value="" names={undefined} onChange={(database) => navigate(page, { database })} />
      </div>
      <Empty title="Enter a database name">
        The databases could not be listed. That needs the permission <code>list on server</code>.
      </Empty>
    </>
  );
}
