import type { Monitor } from "../lib/monitor";
import { CapacityPage } from "./capacity/page";
import { DocumentsPage } from "./documents/page";
import { EndpointsPage } from "./endpoints/page";
import { MaintenancePage } from "./maintenance/page";
import { MetricsPage } from "./metrics/page";
import { OverviewPage } from "./overview/page";
import { RebalancePage } from "./rebalance/page";
import { TasksPage } from "./tasks/page";

export interface PageProps {
  monitor: Monitor;
  query: URLSearchParams;
}

/** Each icon is an SVG path in a box of 20 by 20. */
export const PAGES = [
  { id: "overview", title: "Overview", View: OverviewPage, icon: "M3 3.5h14v5H3zM3 11.5h14v5H3zM6 6h.5M6 14h.5" },
  {
    id: "rebalance",
    title: "Rebalance",
    View: RebalancePage,
    icon: "M3 6.5h13M13 3l3.5 3.5L13 10M17 13.5H4M7 10l-3.5 3.5L7 17",
  },
  { id: "capacity", title: "Capacity", View: CapacityPage, icon: "M3 14a7 7 0 0 1 14 0zM10 14l3-4.5" },
  { id: "maintenance", title: "Maintenance", View: MaintenancePage, icon: "M3 5h14v12H3zM3 9h14M7 3v3M13 3v3" },
  { id: "metrics", title: "Metrics", View: MetricsPage, icon: "M3 3v14h14M6 13l3.5-5 3 3L17 5" },
  { id: "documents", title: "Documents", View: DocumentsPage, icon: "M5 2.5h6l4 4v11H5zM11 2.5v4h4M8 11h4M8 14h4" },
  { id: "endpoints", title: "Endpoints", View: EndpointsPage, icon: "M6.5 6 2.5 10l4 4M13.5 6l4 4-4 4M11 4.5l-2 11" },
  { id: "tasks", title: "Tasks", View: TasksPage, icon: "M3 5.5 4.5 7l3-3M3 13.5 4.5 15l3-3M10.5 6H17M10.5 14H17" },
] as const;
