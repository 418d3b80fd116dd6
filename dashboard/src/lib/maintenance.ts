import { getJson } from "../api/client";
import type { Maintenance } from "../api/types";
import { type Resource, useResource } from "./resource";

const REFRESH_MS = 5_000;
const LOADED = new Date();

/** The PliantCluster's windows and operations. The data is null unless `kubectl pliant dashboard` serves the page. */
export function useMaintenance(from: Date = LOADED): Resource<Maintenance | null> {
  const path = `ui/api/maintenance?from=${from.toISOString()}`;
  return useResource(path, (signal) => getJson<Maintenance | null>(path, signal), REFRESH_MS);
}
