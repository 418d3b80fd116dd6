import { useMemo } from "preact/hooks";
import { bytes } from "../lib/format";
import { formatJson } from "../lib/json";

// A document can have 16 MiB, which would freeze the page.
const MAX_TOKENS = 20_000;
const MAX_CHARACTERS = 20_000;

/** Shows JSON. Every token becomes a text node, so markup in a document is never interpreted. */
export function JsonView({ text, label }: { text: string; label: string }) {
  return useMemo(() => {
    const { tokens, truncated } = formatJson(text, MAX_TOKENS);
    const isCut = truncated || tokens.some((token) => token.text.length > MAX_CHARACTERS);
    const shorten = (token: string) => (token.length > MAX_CHARACTERS ? `${token.slice(0, MAX_CHARACTERS)}…` : token);
    return (
      <>
        {/* biome-ignore lint/a11y/noNoninteractiveTabindex: the keyboard must be able to scroll it */}
        <section class="json" aria-label={label} tabIndex={0}>
          <pre>
            {tokens.map(({ kind, text }) => (kind === "plain" ? text : <span class={kind}>{shorten(text)}</span>))}
          </pre>
        </section>
        {isCut && <p class="muted">Shortened. Use the HTTP API to read all {bytes(new Blob([text]).size)}.</p>}
      </>
    );
  }, [text, label]);
}
