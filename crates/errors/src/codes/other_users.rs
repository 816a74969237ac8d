//! The codes of what other users and their objects can cause.

sections! {
    "KHA471x: other users' objects",
    "`khactl status` reports these." {
        RESERVED_PORT_TAKEN = "KHA4710",
            "A Service, or a Pod's `hostPort`, redirects a [reserved \
             port](reference/ports.md#reserved-ports) of a member.",
            "Change its port or address, or delete it. If it [blocks the \
             API](recovering/troubleshooting.md#a-workload-blocks-the-api), bypass its rules \
             first.",
            rank: Some(Rank::Resource), known: Known::Loop("ports");
        OBJECT_UNREADABLE = "KHA4711",
            "khactl cannot read a field of a Kubernetes object. It uses the object without that \
             field, or the last version that it could read. Other objects are not affected.",
            "Correct the field or delete the object, and report the value as a bug. Other objects \
             are not affected.",
            rank: Some(Rank::Task), known: Known::After(TASKS_MS);
        TASK_FAILING = "KHA4712",
            "A background task of khad has been failing for at least 30 s. Failed calls to the \
             Kubernetes API count only while the API is ready.",
            "Fix the cause in the message, which is often an admission webhook or policy. khad \
             keeps trying.",
            rank: Some(Rank::Task), causes: &[WrongClock], known: Known::After(TASKS_MS);
    }
}
