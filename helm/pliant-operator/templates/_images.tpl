{{/*
Refuses images that the user has not named. `helm upgrade --reuse-values` keeps the defaults of an older chart, so those are
refused too. A name without a registry also means Docker Hub.
*/}}
{{- define "pliant-operator.checkImages" -}}
{{- $fix := "PliantDB publishes no images. Build them in a clone, push them to your registry, and name them:\n\n  docker build --push --target pliant-operator --tag REGISTRY/pliant-operator:TAG .\n  docker build --push --target pliant-node --tag REGISTRY/pliant-node:TAG .\n  helm ... --set image.repository=REGISTRY/pliant-operator,image.tag=TAG --set node.image=REGISTRY/pliant-node,node.version=TAG" -}}
{{- range $name, $repository := dict "image.repository" .Values.image.repository "node.image" .Values.node.image -}}
{{- if not $repository -}}
{{- fail (printf "%s is not set. %s" $name $fix) -}}
{{- else if regexMatch `^((index\.|registry-1\.)?docker\.io/)?pliantdb/` $repository -}}
{{- fail (printf "%s is %s, which the project does not control. %s" $name $repository $fix) -}}
{{- end -}}
{{- end -}}
{{- end -}}
