import { Monitored } from "../../components/monitored";
import type { PageProps } from "..";
import { ClusterOverview } from "./cluster";
import { ProcessOverview } from "./process";

export function OverviewPage({ monitor }: PageProps) {
  return (
    <Monitored monitor={monitor}>
      {monitor.cluster ? <ClusterOverview cluster={monitor.cluster} /> : <ProcessOverview monitor={monitor} />}
    </Monitored>
  );
}
