//! Examples of accepted and rejected URLs.

use std::time::Duration;

use super::*;

#[test]
fn parses_scheme_and_optional_host() {
    let url = Url::parse("memory://shop?a=1").unwrap();
    assert_eq!(url.scheme, "memory");
    assert_eq!(url.hosts, ["shop"]);
    assert!(Url::parse("memory://").unwrap().hosts.is_empty());
}

#[test]
fn parses_each_duration_once() {
    let mut url = Url::parse("memory://?a=500ms&b=30s&c=5m&d=6h").unwrap();
    for (name, millis) in [("a", 500), ("b", 30_000), ("c", 300_000), ("d", 21_600_000)] {
        let mut take = || url.take_duration(name).unwrap().map(|it| it.length);
        assert_eq!(
            [take(), take()],
            [Some(Duration::from_millis(millis)), None]
        );
    }
}

#[test]
fn rejects_malformed_durations() {
    for value in ["", "s", "99999999999h"] {
        let mut url = Url::parse(&format!("memory://?lease={value}")).unwrap();
        assert!(url.take_duration("lease").is_err(), "{value}");
    }
}

#[test]
fn rejects_unused_options() {
    let mut url = Url::parse("memory://?a=1").unwrap();
    assert!(url.reject_unused_options(&[]).is_err());
    assert_eq!(url.take_option("a").as_deref(), Some("1"));
    assert_eq!(url.reject_unused_options(&[]), Ok(()));
}

#[test]
fn names_an_unknown_option_unless_it_could_be_a_secret() {
    for (query, message) in [
        ("leese=1s", "`leese`: did you mean `lease`?"),
        ("name-space=a", "`name-space`: did you mean `namespace`?"),
        ("pasword=sesame", "`pasword`: did you mean `password`?"),
        ("socket_timeout=1&sesame=1", "number 2 is unknown"),
        ("password=a&leese=b", "number 2 is unknown"),
        ("keyPrefix=a", "number 1 is unknown"),
        ("user=a&user=b", "`user` more than once"),
    ] {
        let url = Url::parse(&format!("redis://h?{query}")).unwrap();
        let error = url.reject_unused_options(&[]).unwrap_err().to_string();
        assert!(
            error.contains(message) && !error.contains("sesame"),
            "{error}"
        );
    }
}

#[test]
fn postgres_keeps_its_connect_timeout() {
    let mut url = Url::parse("postgres://h/d?connect_timeout=7").unwrap();
    assert_eq!(url.take_option("connect_timeout").as_deref(), Some("7"));
}

#[test]
fn rejects_an_oversized_url() {
    let url = format!("redis://:{}@h", "p".repeat(MAX_URL_BYTES - 11));
    assert!(Url::parse(&url).is_ok());
    let error = Url::parse(&(url + "/")).err().unwrap().to_string();
    assert_eq!(
        error,
        "invalid URL of 65537 bytes: expected at most 65536 bytes"
    );
}

/// Everything that a backend can read from a URL.
fn meaning(text: &str) -> String {
    let url = Url::parse(text).expect(text);
    let kind = BackendKind::from_scheme(&url.scheme).expect(text);
    let password = url.password.map(|provider| provider());
    let options: Vec<_> = url.options.iter().map(|option| (&option.name, &option.value)).collect();
    format!(
        "{:?}",
        (kind, url.user, password, url.hosts, url.path, options)
    )
}

#[test]
fn ignores_what_copying_adds() {
    for url in [
        "redis://U:Pw@h:1/2",
        "redis-sentinel://h/G",
        "postgres://h/d",
        "rediss://h?ca=A.pem",
        "unix:///s",
        "memory://a",
        "redis-sentinel://h/g?sentinel_password=a",
        "zookeeper://h",
        "zookeepers://h/a",
        "zookeeper://h/a?lease=5s",
    ] {
        for form in [
            "URL ",
            "URL\n",
            "URL\r",
            "URL\r\n",
            " URL ",
            "\u{feff}URL",
            "\"URL\"\r\n",
            "'URL'",
            "“URL”",
        ] {
            assert_eq!(meaning(&form.replace("URL", url)), meaning(url), "{form:?}");
        }
    }
}

#[test]
fn refuses_whitespace_after_a_zookeeper_path() {
    for (ending, encoded) in [
        ("\n", "%0A"),
        ("\r\n", "%0D%0A"),
        (" ", "%20"),
        ("\t", "%09"),
    ] {
        let url = format!("zookeeper://h/a{ending}");
        // The CLI appends its options to the cleaned URL.
        for url in [clean(&url) + "?lease=5s", url] {
            let error = Url::parse(&url).err().expect(&url).to_string();
            assert!(
                error.contains(&format!("write it as {encoded} ")),
                "{error}"
            );
        }
        let kept = Url::parse(&format!("zookeeper://h/a{encoded}")).unwrap();
        assert_eq!(kept.path, [format!("a{ending}")]);
    }
}

#[test]
fn translates_the_forms_of_other_clients() {
    for (foreign, native) in [
        ("REDISS://h?LEASE=5s ", "rediss://h?lease=5s"),
        ("redis://h?protocol=3", "redis://h"),
        ("redis://h?protocol=2&ssl=0", "redis://h"),
        ("redis://h/0?password=p%26w\n", "redis://:p&w@h/0"),
        ("redis://h?username=u&password=p", "redis://u:p@h"),
        ("redis://:p@h?password=q", "redis://:p@h"),
        ("redis://h?password=", "redis://h"),
        (
            "redis://h?socket_timeout=15&max_connections=20",
            "redis://h",
        ),
        ("redis://h?decode_responses=True&db=1", "redis://h?db=1"),
        ("redis://h?socket_keepalive=1&connectTimeout=5", "redis://h"),
        ("postgres://h/d?user=u&pool_max_conns=9", "postgres://u@h/d"),
        (
            "mysql://h/d?parseTime=true&connect_timeout=5",
            "mysql://h/d",
        ),
        ("etcd://h?user=u&password=p&dial-timeout=5s", "etcd://u:p@h"),
        ("zookeeper://u@h?password=p", "zookeeper://u:p@h"),
        ("rediss://h/?protocol=RESP3&ssl=True", "rediss://h"),
        ("redis://h?database=2&clientName=a", "redis://h?db=2&name=a"),
        ("rediss://h?ssl_ca_certs=a", "rediss://h?ca=a"),
        ("unix:/s", "unix:///s"),
        ("redis+socket:///s", "unix:///s"),
        ("rediss+cluster://h/0?node=i:1", "rediss-cluster://h,i:1"),
        ("rediss+sentinel://h/g/1", "rediss-sentinel://h/g/1"),
        ("redis-sentinel://h,i/1#G", "redis-sentinel://h,i/G/1"),
        (
            "redis-sentinel://h?sentinelMasterId=g",
            "redis-sentinel://h/g",
        ),
        (
            "redis-sentinel://h/1?sentinelServiceName=g&node=i&sentinelPassword=P",
            "redis-sentinel://h,i/g/1?sentinel_password=P",
        ),
    ] {
        assert_eq!(meaning(foreign), meaning(native), "{foreign}");
    }
}

#[test]
fn ignores_the_pool_and_driver_options_of_common_clients() {
    for (client, url) in [
        ("go-redis", "redis://h?idle_timeout=5m&max_conn_age=1h"),
        ("ioredis", "redis://h?enableReadyCheck=false&noDelay=true"),
        ("Symfony", "redis://h?lazy=1&persistent=1&retry_interval=5"),
        ("Doctrine", "postgres://h/d?serverVersion=16&charset=utf8"),
        (
            "Rails",
            "postgres://h/d?prepared_statements=false&checkout_timeout=5",
        ),
        (
            "pgx",
            "postgres://h/d?default_query_exec_mode=simple_protocol",
        ),
        (
            "pgJDBC",
            "postgres://h/d?prepareThreshold=0&tcpKeepAlive=true",
        ),
        ("Prisma", "postgres://h/d?max_idle_connection_lifetime=60"),
        ("Connector/J", "mysql://h/d?rewriteBatchedStatements=true"),
        ("Go's MySQL driver", "mysql://h/d?multiStatements=true"),
        (
            "mysql2",
            "mysql://h/d?waitForConnections=true&dateStrings=true",
        ),
        ("mysql_async", "mysql://h/d?pool_max=9&stmt_cache_size=0"),
    ] {
        let (native, _) = url.split_once('?').unwrap();
        assert_eq!(meaning(url), meaning(native), "{client}");
    }
}

#[test]
fn rejects_the_options_of_other_clients_that_could_affect_locking() {
    let data = "keyPrefix prefix schema currentSchema search_path dbindex";
    let server =
        "addr master_name read_only replica_only targetServerType loadBalanceHosts service";
    let security = "tls useSSL require_ssl sslaccept verify_ca requireAuth serverPubKey";
    let limits = "lock_timeout blocking_timeout wait_timeout";
    for name in [data, server, security, limits].join(" ").split(' ') {
        for base in ["redis://h", "postgres://h/d", "mysql://h/d"] {
            let url = Url::parse(&format!("{base}?{name}=1")).unwrap();
            assert!(url.reject_unused_options(&[]).is_err(), "{base}: {name}");
        }
    }
}

#[test]
fn rejects_ambiguous_forms() {
    for (url, hint) in [
        ("redis-sentinel://h/a#b", "group"),
        ("redis-sentinel://h/0?sentinel_password=a#b", "%23"),
        ("redis-sentinel://:a#b@h/0", "%23"),
        ("redis://h:6379 # production", "comment"),
        ("redis://h?lease=5s\t#ask ops@example.com", "comment"),
        ("\"redis://h\" # production", "comment"),
        ("redis-sentinel://h/0 # production", "comment"),
        ("redis://h?ssl=true", "contradicts"),
        ("rediss://h?ssl=false", "contradicts"),
    ] {
        let message = Url::parse(url).err().expect(url).to_string();
        assert!(message.contains(hint), "{url}: {message}");
    }
}

#[test]
fn urls_and_config_accept_the_same_durations() {
    for (text, millis) in [
        ("1.5s", Some(1500)),
        ("1h30m", Some(5_400_000)),
        ("1d", Some(86_400_000)),
        ("5min", Some(300_000)),
        ("+5s", Some(5000)),
        ("4294967295h", Some(4_294_967_295 * 3_600_000)),
        ("5", Some(5000)),
        (".5", Some(500)),
        ("1h30", None),
        ("5M", None),
        ("-1s", None),
        ("1,5s", None),
        ("18446744073709551615s1000ms", None),
    ] {
        let expected = millis.map(|millis| Some(Duration::from_millis(millis)));
        let mut url = Url::parse(&format!("memory://?lease={text}")).unwrap();
        let length = url.take_duration("lease").map(|it| it.map(|it| it.length));
        assert_eq!(length.ok(), expected, "{text}");
        let json = serde_json::json!({ "url": "memory://", "lease": text });
        let config = serde_json::from_value::<crate::Config>(json);
        assert_eq!(config.ok().map(|config| config.lease), expected, "{text}");
    }
}

#[test]
fn accepts_the_postgres_options_of_providers_and_sqlx() {
    let query = "supa=base-pooler.x&workaround=supabase-pooler.vercel&uselibpqcompat=true\
        &ssl-mode=require&ssl-root-cert=a&ssl-cert=b&ssl-key=c";
    let mut url = Url::parse(&format!("postgres://h/d?{query}")).unwrap();
    let values = ["sslmode", "sslrootcert", "sslcert", "sslkey"].map(|it| url.take_option(it));
    assert_eq!(
        values,
        ["require", "a", "b", "c"].map(|it| Some(it.to_owned()))
    );
    assert_eq!(url.reject_unused_options(&[]), Ok(()));
}

#[test]
fn insecure_fragment_is_told_from_a_password() {
    for (url, remedy) in [
        ("rediss://:pw@h/#insecure", "skip_verify=true"),
        ("rediss://h#insecure?lease=5s", "skip_verify=true"),
        ("rediss://:pw#insecure?@h", "%23"),
        ("rediss://h?password=a#insecurely", "%23"),
    ] {
        let error = Url::parse(url).err().expect(url).to_string();
        assert!(error.contains(remedy), "{url}: {error}");
    }
}
