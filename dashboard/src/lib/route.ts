import { useEffect, useState } from "preact/hooks";

/** The location within the dashboard, such as `#/documents?database=shop`. */
export interface Route {
  page: string;
  query: URLSearchParams;
}

export function href(page: string, query: Record<string, string | undefined> = {}): string {
  const pairs = Object.entries(query).filter((pair): pair is [string, string] => Boolean(pair[1]));
  return pairs.length ? `#/${page}?${new URLSearchParams(pairs)}` : `#/${page}`;
}

export function navigate(page: string, query: Record<string, string | undefined>) {
  location.hash = href(page, query);
}

export function useRoute(): Route {
  const [hash, setHash] = useState(location.hash);
  useEffect(() => {
    const update = () => setHash(location.hash);
    update();
    addEventListener("hashchange", update);
    return () => removeEventListener("hashchange", update);
  }, []);
  const [, page = "", query] = /^#\/(\w*)\??(.*)$/.exec(hash) ?? [];
  return { page, query: new URLSearchParams(query) };
}
