# shellcheck shell=sh
# A double of the cf CLI, which needs a Cloud Foundry: it sends what Cloud Foundry would, through the manual's `osb`, and always waits.
# The service instance NAME has the ID NAME-1, and so has a key.

cf() {
    service='"service_id": "gatehouse-kubernetes", "plan_id": "clustered"'
    case $1 in
        create-service)
            [ "$2 $3 $5" = 'kubernetes clustered -c' ]
            change PUT "service_instances/$4-1" "{$service, \"organization_guid\": \"acme\", \"space_guid\": \"shop\", \"parameters\": $6}"
            ;;
        update-service)
            [ "$3" = -c ]
            change PATCH "service_instances/$2-1" "{$service, \"parameters\": $4}"
            ;;
        create-service-key) change PUT "service_instances/$2-1/service_bindings/$3-1" "{$service}" ;;
        service-key) osb GET "service_instances/$2-1/service_bindings/$3-1" ;;
        *) echo "cf $1 has no double" >&2 && return 1 ;;
    esac
}

# change METHOD OBJECT BODY
change() {
    osb "$1" "$2?accepts_incomplete=true" -d "$3"
    poll "$2"
}

# poll OBJECT: until its operation has ended.
poll() {
    while operation=$(osb GET "$1/last_operation") && [ "$(state)" = 'in progress' ]; do sleep 1; done
    echo "$operation"
    [ "$(state)" = succeeded ]
}

state() { printf %s "$operation" | jq -r .state; }
