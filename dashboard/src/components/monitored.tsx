import type { ComponentChildren } from "preact";
import type { Monitor } from "../lib/monitor";
import { href } from "../lib/route";
import { Empty, LoadState } from "./notice";

/** Renders its children once the topology is loaded, or explains why it is not. */
export function Monitored({ monitor: { topology }, children }: { monitor: Monitor; children: ComponentChildren }) {
  if (topology.error?.status === 403 || topology.error?.status === 401) {
    return (
      <Empty title="This page needs the monitor permission">
        Ask an administrator for a role with <code>monitor on server</code>. You can still open the{" "}
        <a href={href("documents")}>documents</a> and <a href={href("endpoints")}>endpoints</a> that your roles allow.
      </Empty>
    );
  }
  return (
    <>
      <LoadState resource={topology} />
      {topology.data && children}
    </>
  );
}

/** Explains why a feature of clusters is missing. */
export function NeedsCluster({ monitor, subject }: { monitor: Monitor; subject: string }) {
  return monitor.topology.data?.kind === "Server" ? (
    <Empty title="Not available on a stateless server">
      This process stores no data and is not a cluster member. To see {subject}, open the dashboard of a storage node.
    </Empty>
  ) : (
    <Empty title="Not available on a standalone node">
      This node holds all of its data itself. Only a cluster has {subject}.
    </Empty>
  );
}
