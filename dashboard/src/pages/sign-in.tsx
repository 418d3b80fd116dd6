import type { TargetedSubmitEvent } from "preact";
import { useEffect, useRef, useState } from "preact/hooks";
import { signInWithPassword, signInWithToken } from "../api/session";
import { Choice } from "../components/choice";
import { Notice } from "../components/notice";

const METHODS = ["Password", "Token or API key"] as const;

export function SignIn({ notice, onSignedIn }: { notice: string | undefined; onSignedIn: () => void }) {
  const [method, setMethod] = useState<(typeof METHODS)[number]>("Password");
  const [error, setError] = useState(notice);
  const [isBusy, setBusy] = useState(false);
  const user = useRef<HTMLInputElement>(null);
  useEffect(() => {
    document.title = "Sign in · PliantDB";
    user.current?.focus();
  }, []);

  const submit = async (event: TargetedSubmitEvent<HTMLFormElement>) => {
    event.preventDefault();
    if (isBusy) return;
    const form = new FormData(event.currentTarget);
    const value = (name: string) => String(form.get(name));
    setBusy(true);
    try {
      if (method === "Password") await signInWithPassword(value("user"), value("password"));
      else await signInWithToken(value("token").trim());
      onSignedIn();
    } catch (thrown) {
      setError((thrown as Error).message);
      setBusy(false);
    }
  };

  return (
    <main class="sign-in">
      <form class="card" onSubmit={submit}>
        <h1 class="brand">
          <img src="icon.svg" alt="" width="30" height="30" />
          Sign in to PliantDB
        </h1>
        <Choice label="Credentials" options={METHODS} value={method} onChange={setMethod} />
        {method === "Password" ? (
          <>
            <label class="field">
              <span>User</span>
              <input ref={user} name="user" autocomplete="username" autocapitalize="none" required />
            </label>
            <label class="field">
              <span>Password</span>
              <input name="password" type="password" autocomplete="current-password" required />
            </label>
          </>
        ) : (
          <label key="token" class="field">
            <span>Admin token, API key or JWT</span>
            <input name="token" type="password" autocomplete="off" required />
          </label>
        )}
        {error && <Notice tone="bad">{error}</Notice>}
        {!isSecureContext && <Notice tone="warning">This connection is not encrypted.</Notice>}
        <button type="submit" class="primary" aria-busy={isBusy}>
          Sign in
        </button>
      </form>
    </main>
  );
}
