//! System events through a real Mosquitto.

use std::net::{TcpListener, TcpStream};
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use base64::Engine as _;
use iot::{Bus, Config};
use iot_plan::Kind::Device;
use rumqttc::{AsyncClient, Broker, Event, MqttOptions, Packet, PublishOptions, QoS};
use serde_json::{Value, json};

use crate::fixture::{Fixture, Site, config};

struct Mosquitto(Child);

impl Drop for Mosquitto {
    fn drop(&mut self) {
        self.0.kill().and_then(|()| self.0.wait()).ok();
    }
}

/// Starts Mosquitto. With a port as its only setting, it listens on loopback and requires no login. The full path is
/// tried too, because Debian installs the program outside a user's `PATH`.
fn mosquitto(port: u16) -> Option<Mosquitto> {
    ["mosquitto", "/usr/sbin/mosquitto"]
        .into_iter()
        .find_map(|program| {
            Command::new(program)
                .args(["-p", &port.to_string()])
                .stderr(Stdio::null())
                .spawn()
                .ok()
                .map(Mosquitto)
        })
}

async fn publish(port: u16, action: &str, payload: Value) {
    let (client, mut connection) =
        AsyncClient::builder(MqttOptions::new("test", Broker::tcp("127.0.0.1", port)))
            .capacity(1)
            .build();
    let topic = format!("edgex/system-events/core-metadata/device/{action}/device-virtual/T-Profile");
    let envelope =
        json!({"apiVersion": "v3", "contentType": "application/json", "payload": payload}).to_string();
    client
        .publish(
            topic,
            envelope.into_bytes(),
            PublishOptions::new(QoS::AtLeastOnce),
        )
        .await
        .unwrap();
    while !matches!(
        connection.poll().await.unwrap(),
        Event::Incoming(Packet::PubAck(_))
    ) {}
}

fn event(action: &str, name: &str) -> Value {
    json!({"apiVersion": "v3", "type": "device", "action": action, "source": "core-metadata", "details": {"name": name}})
}

#[tokio::test]
async fn events_sync_between_polls_and_polling_is_the_fallback() {
    let port = TcpListener::bind("127.0.0.1:0")
        .unwrap()
        .local_addr()
        .unwrap()
        .port();
    let Some(broker) = mosquitto(port) else {
        return testkit::skip("needs mosquitto");
    };
    let fixture = Fixture::start(Site::simulated(0)).await;
    fixture
        .wait_until(async || TcpStream::connect(("127.0.0.1", port)).is_ok(), |it| *it)
        .await;
    fixture.site.add_device("T-Old").await;
    let bus = Some(Bus {
        host: "127.0.0.1".to_owned(),
        port,
        ca: None,
        login: None,
        base_topic: "edgex".to_owned(),
    });

    // The poll period is longer than the test.
    let dock = fixture.start_dock_with(
        Config {
            period: Duration::from_hours(1),
            bus: bus.clone(),
            ..config("hz")
        },
        &fixture.site,
    );
    fixture.wait_for_import().await;
    fixture.site.add_device("T-New").await;
    let base64_payload =
        json!(base64::engine::general_purpose::STANDARD.encode(event("add", "T-New").to_string()));
    let added = async || {
        // The dock may not have subscribed yet.
        publish(port, "add", base64_payload.clone()).await;
        fixture.get(Device, "hz-t-new").await
    };
    fixture
        .wait_until(added, |it| it["status"]["synced"] == true)
        .await;
    fixture.site.edgex.delete(Device, "T-Old").await.unwrap();
    for payload in [
        json!("not an event"),
        event("delete", "T-New"),
        event("delete", "T-Old"),
    ] {
        publish(port, "delete", payload).await;
    }
    fixture.wait_for_object(Device, "hz-t-old", Value::is_null).await;
    fixture.wait_for_sync(Device, "hz-t-new").await;
    drop(dock);

    let period = Duration::from_millis(100);
    let _dock = fixture.start_dock_with(
        Config {
            period,
            bus,
            ..config("hz")
        },
        &fixture.site,
    );
    let calls = async || Vec::from_iter(fixture.site.take_requests().into_iter().map(|it| it.line));
    fixture
        .wait_until(calls, |lines| lines.iter().any(|it| it == "metadata GET ping"))
        .await;
    drop(broker);
    let lists_every_round = async || {
        fixture.site.take_requests();
        tokio::time::sleep(period * 4).await;
        let lines = calls().await;
        lines.iter().filter(|it| it.contains("device/all")).count() >= 2
            && lines.iter().all(|it| it != "metadata GET ping")
    };
    fixture.wait_until(lists_every_round, |it| *it).await;
    fixture.site.add_device("T-Later").await;
    fixture.wait_for_sync(Device, "hz-t-later").await;
}
