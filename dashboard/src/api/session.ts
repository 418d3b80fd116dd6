import { ApiError, request, send } from "./client";
import { credentials, setCredentials } from "./credentials";

export async function signInWithPassword(user: string, password: string) {
  const body = JSON.stringify({ user, password });
  const { token }: { token: string | null } = JSON.parse(await request("v1/_login", { method: "POST", body }));
  // A node without authentication issues no token.
  setCredentials(token ? { token, ownsSession: true } : null);
}

export async function signInWithToken(token: string) {
  if (!/^[!-~]+$/.test(token))
    throw new ApiError(400, "A token consists of printable ASCII characters without spaces.");
  await request("v1/_whoami", { headers: { Authorization: `Bearer ${token}` } });
  setCredentials({ token, ownsSession: false });
}

export async function signOut() {
  // If the node is unreachable, the session expires by itself.
  if (credentials()?.ownsSession) await send("v1/_logout", { method: "POST" }).catch(() => {});
  setCredentials(null);
}

/** Exchanges the single-use code that `kubectl pliant dashboard` puts in the URL for a token. */
export async function redeemLaunchCode() {
  const code = /^#launch=(\w+)$/.exec(location.hash)?.[1];
  if (!code) return;
  history.replaceState(null, "", location.pathname);
  try {
    const { token } = JSON.parse(await request("ui/api/launch", { method: "POST", body: JSON.stringify({ code }) }));
    setCredentials({ token, ownsSession: false });
  } catch {
    // The code is used or expired, so the sign-in form appears.
  }
}
