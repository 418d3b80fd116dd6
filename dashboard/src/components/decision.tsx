import { useState } from "preact/hooks";
import { request } from "../api/client";
import { Notice } from "./notice";

type Action = "approve" | "defer" | "cancel";

const DONE: Record<Action, string> = { approve: "Approved.", defer: "Deferred.", cancel: "Cancelled." };

/** Approves, defers or cancels an operation of a PliantCluster, or else the plan with that number. */
export function DecisionButtons({ operation }: { operation: string }) {
  const [until, setUntil] = useState("");
  const [outcome, setOutcome] = useState<{ isError: boolean; message: string }>();
  const decide = async (action: Action) => {
    try {
      const body = JSON.stringify({ operation, action, until: action === "defer" ? new Date(until) : undefined });
      await request("ui/api/decision", { method: "POST", body });
      setOutcome({ isError: false, message: DONE[action] });
    } catch (error) {
      setOutcome({ isError: true, message: (error as Error).message });
    }
  };
  return (
    <>
      <div class="row">
        <button type="button" onClick={() => decide("approve")}>
          Start now
        </button>
        <input
          type="datetime-local"
          aria-label="Defer until"
          value={until}
          onInput={(event) => setUntil(event.currentTarget.value)}
        />
        <button type="button" disabled={!until} onClick={() => decide("defer")}>
          Defer
        </button>
        <button type="button" onClick={() => decide("cancel")}>
          Cancel
        </button>
      </div>
      {outcome && <Notice tone={outcome.isError ? "bad" : "good"}>{outcome.message}</Notice>}
    </>
  );
}
