import { useRef } from "preact/hooks";
import { getJson, send } from "../api/client";
import type { Cluster, Topology } from "../api/types";
import { History } from "../pages/metrics/history";
import { parseMetrics } from "../pages/metrics/openmetrics";
import { type Resource, useResource } from "./resource";

export const REFRESH_MS = 2000;

/** The data that needs the permission `monitor`. */
export interface Monitor {
  topology: Resource<Topology>;
  /** Absent on a standalone node and on a stateless server. */
  cluster?: Cluster;
  history: History;
}

/** Polls on every page, so that the charts have a history when the user opens them. */
export function useMonitor(): Monitor {
  const history = useRef(new History()).current;
  const loadTopology = async (signal: AbortSignal) => {
    const topology = await getJson<Topology>("ui/api/topology", signal);
    if (topology.kind === "Cluster") history.addLag(Date.now(), topology.status.nodes);
    return topology;
  };
  const topology = useResource("topology", loadTopology, REFRESH_MS);
  // A separate request, because the topology takes seconds while the cluster has no meta leader.
  const loadMetrics = async (signal: AbortSignal) => {
    const { status, headers, text } = await send("ui/api/metrics", { signal });
    if (status === 200) history.addScrape(Date.now(), headers.get("Pliant-Process") ?? "", parseMetrics(text));
  };
  useResource(topology.data ? "metrics" : null, loadMetrics, REFRESH_MS);
  return { topology, cluster: topology.data?.kind === "Cluster" ? topology.data : undefined, history };
}
