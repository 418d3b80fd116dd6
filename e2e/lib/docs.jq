# Formats the reference pages for e2e/docs. Each page is a stream of lines.

# Markdown

def code: if . == null or . == "" then "" else "`\(.)`" end;

# Puts text on one line, and escapes what Markdown would interpret outside code spans.
def prose:
  (. // "") | gsub("\\s+"; " ") | rtrimstr(" ") | ltrimstr(" ") | split("`")
  | [to_entries[] | if .key % 2 == 0 then .value | gsub("(?<c>[<*\\[])"; "\\\(.c)") else .value end] | join("`");

def row: "| \(map(split("|") | join("\\|")) | join(" | ")) |";

# Omits the columns that are empty in every row.
def table($header; rows):
  [rows] | select(length > 0) | [$header] + . | transpose | map(select(any(.[1:][]; . != ""))) | transpose
  | "", (.[0] | row), "|\(.[0] | map("---|") | add)", (.[1:][] | row);

def heading($level; $text): "", "\("#" * $level) \($text)";

def paragraph($text): "", $text;

def link($text; $heading): "[\($text)](#\($heading | ascii_downcase | gsub("[^a-z -]"; "") | gsub(" "; "-")))";

# JSON schemas

def schema_type:
  if .enum then .enum | map(select(. != null) | code) | join(", ")
  elif .["x-kubernetes-int-or-string"] then "integer or string"
  elif .type == "array" then "list of \(.items | schema_type)"
  elif .additionalProperties | type == "object" then "map"
  elif .minimum and .maximum then "\(.type), \(.minimum) to \(.maximum)"
  else .type // "any" end;

# Kubernetes documents its own types, so fields with these names are not expanded.
def is_kubernetes_type:
  IN("affinity", "conditions", "env", "imagePullSecrets", "tolerations", "topologySpreadConstraints", "volumeMounts");

# Emits {path, schema, required} for every field.
def fields($path):
  (.required // []) as $required | .properties // {} | to_entries[] | .key as $key | .value
  | {path: ($path + [$key]), schema: ., required: any($required[]; . == $key)},
    if $key | is_kubernetes_type then empty
    elif .items then .items | fields($path + ["\($key)[]"])
    else fields($path + [$key]) end;

def field_row($default):
  [(.path | join(".") | code), (.schema | schema_type),
   if $default != null then $default | tojson | code elif .required then "required" else "" end,
   (.schema.description | prose)];

# Reads the sections, and returns the objects whose fields another object has too. Of those that are alike, the one with the
# shortest path is the `original`.
def repeated_objects:
  [.[] | . + ({path: []}, (.schema | fields([]))) | select(.path[-1] | is_kubernetes_type | not)
    | {section, path, members: (.schema | .items // . | select(.properties) | {properties, required})}]
  | group_by(.members) | map(sort_by(.path | length) | .[1:][] + {original: .[0]});

# The table of a spec or a status. A repeated object links to its original instead of listing its fields.
def section_table($repeats):
  def is_inside($object): ($object.path | join(".")) as $prefix
    | .path | join(".") | startswith("\($prefix).") or startswith("\($prefix)[].");
  def reference:
    " It has the fields of \(if .path == [] then "" else "\(.path | join(".") | code) in " end)the \(link(.section; .section)).";
  . as {$part, $section} | ($repeats | map(select(.section == $section))) as $repeats
  | table(["Field", "Type", "Default", "Description"];
      .schema | fields([]) | . as $field | select(any($repeats[]; . as $object | $field | is_inside($object)) | not)
      | if $part == "spec" then field_row(.schema.default) else .required = false | field_row(null) end
      | .[3] += ([$repeats[] | select(.path == $field.path).original | reference] | add));

def crds:
  [.[].spec | .versions[0] as $version | $version.schema.openAPIV3Schema as $schema
    | {kind: .names.kind, about: "`apiVersion: \(.group)/\($version.name)`. \($schema.description | prose)",
       sections: [("spec", "status") as $part | {$part, section: "\(.names.kind) \($part)", schema: $schema.properties[$part]}
         | select(.schema.properties)]}]
  | ([.[].sections[]] | repeated_objects) as $repeats
  | "# Custom resources",
    paragraph("`kubectl explain` shows the same descriptions, and the fields of embedded Kubernetes types."),
    (.[] | heading(2; .kind), paragraph(.about), (.sections[] | heading(3; .section), section_table($repeats)));

# Reads the default values, then their schema.
def helm_values:
  . as $defaults | input | "# Helm values", paragraph("The values of the chart `helm/pliant-operator`."),
  table(["Value", "Type", "Default", "Description"];
    fields([]) | select(.schema.properties | not) | .path as $path | field_row($defaults | getpath($path)));

# The output of clap's -h

def option:
  def tag($name): (capture("\\[\($name): (?<value>(?:[^\\[\\]]|\\[[^\\]]*\\])*)\\]").value // null);
  capture("^ +(?<name>\\S+(?: \\S+)*)(?:\\s{2,}(?<text>.*))?$") | .name as $name | .text // ""
  | {name: $name, default: tag("default"), variable: (tag("env") // "" | rtrimstr("=")),
     text: (gsub(" ?\\[(default|env): ([^\\[\\]]|\\[[^\\]]*\\])*\\]"; "")
       | sub("\\.? \\[possible values: (?<values>.*)\\]"; ". One of: \(.values)"))};

def command:
  def is_section: test("^[^\\n]+:\\n  ");
  rtrimstr("\n") | split("\n\n") | (map(startswith("Usage: ")) | index(true)) as $at
  | (.[$at] | ltrimstr("Usage: ")) as $usage
  | {about: (.[:$at] | join(" ")), usage: $usage, name: ($usage | capture("^(?<name>[a-z-]+( [a-z][a-z-]*)*)").name),
     notes: (.[$at + 1:] | map(select(is_section | not))),
     sections: (.[$at + 1:] | map(select(is_section) | gsub("\\n {10,}(?=[^- ])"; "  ") | split("\n")
       | {title: (.[0] | rtrimstr(":")), options: (.[1:] | map(option | select(.name | test("^-[hV],") | not)))}
       | select(.title != "Commands")))};

def options_table(options):
  table(["Argument", "Variable", "Default", "Description"];
    options | [(.name | code), (.variable | code), (.default | prose), (.text | prose)]);

def has_only_subcommands: .usage | endswith("[OPTIONS] <COMMAND>");

def is_positional: .name | startswith("-") | not;

# Moves the flags and the shared groups that all subcommands of a command have to that command.
def hoist_options:
  def intersection: reduce .[1:][] as $other (.[0]; . - (. - $other));
  reduce (.[] | select(has_only_subcommands).name) as $parent (.;
    def is_child: (.name | startswith("\($parent) ")) and (has_only_subcommands | not);
    map(select(is_child)) as $children
    | if $children | length < 2 then . else
        ($children | map(.options | map(select(is_positional | not))) | intersection) as $options
        | ($children | map(.groups) | intersection) as $groups
        | map(if .name == $parent then . + {$options, $groups} elif is_child then .options -= $options | .groups -= $groups else . end)
      end);

# The usage is omitted if it only repeats the command's name.
def command_summary:
  (.about | prose | rtrimstr(".")) as $about
  | paragraph(if has_only_subcommands or .usage == "\(.name) [OPTIONS]" then "\($about)."
      else "\($about): \(.usage | gsub("\\s+"; " ") | code)" end);

def command_options:
  if .name | IN("pliant-node serve", "pliant-node check") then
    paragraph("[Configuration](configuration.md) lists the options.")
  elif has_only_subcommands then
    (select(.options != []) | paragraph("Every subcommand accepts:")), options_table(.options[]),
    paragraph("Shared options of every subcommand: \(.groups[] | link(.; .)).")
  else options_table(.options[]), paragraph("Shared options: \(.groups[] | link(.; .)).") end;

# A note that an earlier command has too is cut to its first sentence and a link.
def command_notes($commands):
  .name as $name | .notes[] as $note | first($commands[] | select(any(.notes[]; . == $note)).name) as $first
  | paragraph(if $first == $name then $note | prose else "\($note | split(". ")[0] | prose). \(link($first; $first)) has the details." end);

# The global options, an argument that most commands have, and a group of options that several share are each listed once.
def commands:
  # Different groups can have the same title.
  def title: "\(.title) (\(.options[0].name | capture("--(?<flag>[a-z-]+)").flag))";
  map(command) | .[0] as $root | [$root.sections[].options[]] as $global
  | .[1:] | map(.sections |= map(.options -= $global | select(.options != []))) | length as $count
  | ([.[].sections[].options[] | select(is_positional)] | group_by(.) | map(select(length > $count / 2)[0])) as $usual
  | ([.[].sections[] | select(.title | IN("Options", "Arguments") | not)] | group_by(.) | map(select(length > 1))
     | group_by(.[0] | title) | map(max_by(length)[0])) as $shared
  | map(.options = [(.sections - $shared)[].options[]] - $usual | .groups = [.sections[] | select(IN($shared[])) | title])
  | hoist_options | . as $commands
  | "# \($root.name)", paragraph("\($root.about | prose | rtrimstr(".")). Every command accepts these options:"),
    options_table($global[]),
    ($usual[] | paragraph("\(.name | code) is \(.text | prose | sub("^The"; "the")), unless a command says otherwise.")),
    paragraph($root.notes[] | prose),
    (.[] | heading(if .name | ltrimstr("\($root.name) ") | contains(" ") then 3 else 2 end; .name),
      command_summary, command_options, command_notes($commands)),
    ($shared[] | heading(2; title), options_table(.options[]));

# `$keys` is the error for an unknown key in the configuration file.
def configuration($keys):
  def key: capture("--(?<flag>[a-z-]+)").flag | gsub("-(?<c>.)"; .c | ascii_upcase);
  def is_key: key | IN($keys | split("expected one of")[1] | scan("\\w+"));
  command | [.sections[].options[]] as $options
  | "# Configuration", paragraph("The settings of `pliant-node serve`. \(.notes | join(" ") | prose)"),
    table(["Key, flag and variable", "Default", "Description"];
      $options[] | select(.name | is_key)
      | [([(.name | key), .name, .variable] | map(code) | join("<br>")), (.default | prose), (.text | prose)]),
    heading(2; "Settings without a key"), options_table($options[] | select(.name | is_key | not));

# The server's source code

def errors:
  {BAD_REQUEST: 400, UNAUTHORIZED: 401, FORBIDDEN: 403, not_found: 404, METHOD_NOT_ALLOWED: 405, NOT_ACCEPTABLE: 406, REQUEST_TIMEOUT: 408,
   CONFLICT: 409, conflict: 409, GONE: 410, PRECONDITION_FAILED: 412, PAYLOAD_TOO_LARGE: 413, UNSUPPORTED_MEDIA_TYPE: 415,
   unprocessable: 422, TOO_MANY_REQUESTS: 429,
   INTERNAL_SERVER_ERROR: 500, internal: 500, NOT_IMPLEMENTED: 501, SERVICE_UNAVAILABLE: 503,
   GATEWAY_TIMEOUT: 504, INSUFFICIENT_STORAGE: 507} as $statuses
  | [splits("\n *(?=(pub\\S* )?(async )?fn )") | select(test("^[^{]*title: &") | not)
     | scan("(?:Problem|Self)::(?:new\\(\\s*StatusCode::(\\w+),|(not_found|conflict|unprocessable|internal)\\()\\s*([^,]+),\\s*(\"[^\"]*\"|\\w+)")
     | {status: ($statuses[.[0] // .[1]] // error("add the status \(.[0]) to e2e/lib/docs.jq")),
        name: (.[2] | fromjson), title: (.[3] | fromjson)}]
  | "# Errors",
    paragraph("The code of an HTTP error is the last segment of its `type`. The response's `detail` gives the cause and the fix."),
    "[Handle errors](../develop/http-api.md#handle-errors) explains which requests to retry.",
    table(["Status", "Code", "Title"];
      group_by([.status, .name])[] | ["\(.[0].status)", (.[0].name | code), (map(.title) | unique | join("; "))]);

# OpenMetrics text

def metrics_table(filter):
  table(["Metric", "Type", "Labels", "Description"];
    [("\n" + . | split("\n# HELP ")[1:][]) | split("\n") | (.[0] | capture("(?<name>\\S+) (?<help>.*)")) + {
      type: (.[1] | split(" ")[3]), labels: ([.[2:][] | scan("[{,](\\w+)=\"")[]] - ["le"] | unique)}
    | .name += ({counter: "_total", info: "_info"}[.type] // "")]
    | sort_by(.name)[] | select(.name | filter)
    | [(.name | code), .type, (.labels | map(code) | join(", ")), (.help | rtrimstr(".") | prose)]);

def metrics($node; $operator):
  "# Metrics",
  paragraph("[Monitor PliantDB](../production/observability.md) explains scraping and alerts. A metric with labels appears once it has a sample."),
  "The label `door` is the protocol: `Http`, `Quic` or `WebSocket`.",
  heading(2; "All nodes"), ($node | metrics_table(startswith("pliantdb_cluster_") | not)),
  heading(2; "Cluster nodes"), ($node | metrics_table(startswith("pliantdb_cluster_"))),
  heading(2; "Operator"), ($operator | metrics_table(true));
