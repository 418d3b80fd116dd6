import type { Move, Plan } from "../../api/types";
import type { Health, Tone } from "../../lib/health";

const TONES: Record<Plan["phase"] | Move["state"], Tone> = {
  Proposed: "warning",
  Scheduled: "info",
  Running: "info",
  Paused: "warning",
  Completed: "good",
  Cancelled: "neutral",
  Superseded: "neutral",
  Failed: "bad",
  Pending: "neutral",
  Copying: "info",
  Finishing: "info",
  Done: "good",
  Skipped: "neutral",
};

export function badgeOf(label: keyof typeof TONES): Health {
  return { tone: TONES[label] ?? "neutral", label };
}
