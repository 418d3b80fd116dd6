import { useEffect, useRef } from "preact/hooks";
import type { Identity } from "../api/types";
import { clusterHealth } from "../lib/health";
import { type Monitor, useMonitor } from "../lib/monitor";
import { href, useRoute } from "../lib/route";
import { PAGES } from "../pages";
import { Account } from "./account";
import { Badge } from "./badge";

interface Props {
  identity: Identity;
  onSignIn: () => void;
  onSignOut: () => void;
}

export function Shell(props: Props) {
  const [route, monitor] = [useRoute(), useMonitor()];
  const page = PAGES.find(({ id }) => id === route.page) ?? PAGES[0];
  const heading = useRef<HTMLHeadingElement>(null);
  const shown = useRef(page);
  useEffect(() => {
    document.title = `${page.title} · PliantDB`;
    // Keyboard and screen reader users continue at the top of the new page.
    if (shown.current !== page) heading.current?.focus();
    shown.current = page;
  }, [page]);

  return (
    <div class="shell">
      <button type="button" class="skip" onClick={() => heading.current?.focus()}>
        Skip to content
      </button>
      <aside>
        <div class="brand">
          <img src="icon.svg" alt="" width="26" height="26" />
          PliantDB
        </div>
        <nav aria-label="Pages">
          {PAGES.map(({ id, title, icon }) => (
            <a key={id} href={href(id)} aria-current={id === page.id ? "page" : undefined}>
              <svg viewBox="0 0 20 20" aria-hidden="true">
                <path d={icon} />
              </svg>
              {title}
            </a>
          ))}
        </nav>
        <Account {...props} />
      </aside>
      <main>
        <header>
          <h1 ref={heading} tabIndex={-1}>
            {page.title}
          </h1>
          <Connection monitor={monitor} />
        </header>
        <page.View monitor={monitor} query={route.query} />
      </main>
    </div>
  );
}

function Connection({ monitor: { topology, cluster } }: { monitor: Monitor }) {
  if (!topology.data) return null;
  const name = cluster?.status.node ?? (topology.data.kind === "Server" ? "Stateless server" : "Standalone node");
  const health = topology.error ? { tone: "bad" as const, label: "Disconnected" } : cluster && clusterHealth(cluster);
  return (
    <div class="row">
      <span class="muted">
        {name} · v{topology.data.version}
      </span>
      <span role="status">{health && <Badge {...health} />}</span>
    </div>
  );
}
