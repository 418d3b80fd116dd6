import type { Parameter } from "../../api/types";

const EXAMPLES: Partial<Record<Parameter["type"], string>> = {
  timestamp: "2027-01-31T12:00:00Z",
  array: '["a", "b"]',
  object: '{"key": "value"}',
};

function asText(value: unknown): string {
  return typeof value === "string" ? value : JSON.stringify(value);
}

export function ParameterField({ name, parameter }: { name: string; parameter: Parameter }) {
  const options = parameter.enum ?? (parameter.type === "boolean" ? [true, false] : undefined);
  const fallback = parameter.default === undefined ? undefined : `Default: ${asText(parameter.default)}`;
  const required = parameter.required && !fallback;
  return (
    // biome-ignore lint/a11y/noLabelWithoutControl: both branches are controls
    <label class="field">
      <span>
        {name}{" "}
        <span class="muted">
          {parameter.type}
          {required && ", required"}
        </span>
      </span>
      {options ? (
        <select name={name} required={required}>
          <option value="">{fallback}</option>
          {options.map(asText).map((option) => (
            <option key={option} value={option}>
              {option}
            </option>
          ))}
        </select>
      ) : (
        <input
          name={name}
          required={required}
          placeholder={fallback ?? EXAMPLES[parameter.type]}
          autocomplete="off"
          spellcheck={false}
        />
      )}
      {parameter.description && <small>{parameter.description}</small>}
    </label>
  );
}
