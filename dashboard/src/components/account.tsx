import { useState } from "preact/hooks";
import { credentials } from "../api/credentials";
import type { Identity } from "../api/types";
import { applyTheme, storedTheme, THEMES, type Theme } from "../lib/theme";
import { Choice } from "./choice";

interface Props {
  identity: Identity;
  onSignIn: () => void;
  onSignOut: () => void;
}

export function Account({ identity, onSignIn, onSignOut }: Props) {
  const [theme, setTheme] = useState(storedTheme);
  const choose = (chosen: Theme) => {
    applyTheme(chosen);
    setTheme(chosen);
  };
  const isSignedIn = credentials() !== null;
  return (
    <div class="account">
      <Choice label="Theme" options={THEMES} value={theme} onChange={choose} />
      <div class="row spread">
        <span class="truncate" title={identity.name}>
          {identity.user ?? identity.name}
        </span>
        <button type="button" class="link" onClick={isSignedIn ? onSignOut : onSignIn}>
          {isSignedIn ? "Sign out" : "Sign in"}
        </button>
      </div>
    </div>
  );
}
